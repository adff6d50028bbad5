"""The client's side of `ropewalk.http.frames`: it sends a query as a frame once its connection has a handle for it.

Promise:    a frame's answer has the form of an HTTP response. A proxy's refusal counts as a lost connection, so the
            query is sent again, and after a few of those a URL gets no more frames.
Checked by: tests/http/test_frames.py
"""

from http import HTTPStatus
from typing import Final, cast

import msgspec

from ropewalk.http.frames import ANSWER_HEAD, ARGUMENT_BYTES_MAX, EMPTY_LINE, FRAMES, HANDLE_BYTES, MARK, QUERY_HEAD
from ropewalk.http.problems import TYPE_PREFIX
from ropewalk.net.http_client.connection import HttpConnection, Response, ResponseParser
from ropewalk.runtime.service.operations import TOKEN

_TRIALS_MAX: Final = 3
_HEAD_BYTES: Final = ANSWER_HEAD.size
_TOKEN: Final = TOKEN.lower().encode()
_OWN_PROBLEM: Final = TYPE_PREFIX.encode()
_REFUSED: Final = Response(0, [], b"", "a proxy has refused a frame")
_CUT_OFF: Final = Response(0, [], b"", "the connection closed before the answer to a frame")


class FrameTrials(msgspec.Struct):
    """How many more connections to a URL may send their first frame, until one is answered. Races only miscount."""

    left: int = _TRIALS_MAX


class FramedResponse(Response, frozen=True, kw_only=True):
    """The response that a frame stands for, with its parts."""

    result: bytes
    token: str


class FrameSender:
    """The queries of one connection."""

    def __init__(self, connection: HttpConnection) -> None:
        self._connection = connection
        self._handles: dict[bytes, bytes] = {}
        """By the head of their request."""
        self.reaches_node = False
        """True once a node has answered a frame."""

    def send(self, head: bytes, arguments: bytes, trials: FrameTrials) -> bool:
        """Send a query as a frame, or ask for its handle. Return False if it must go as an ordinary request."""
        if len(arguments) > ARGUMENT_BYTES_MAX or not (self.reaches_node or trials.left > 0):
            return False
        if (handle := self._handles.get(head)) is None:
            request = b"%bConnection: %b\r\nContent-Length: %d\r\n\r\n%b" % (head, FRAMES, len(arguments), arguments)
            self._connection.send(request, _OfferParser(self._handles, head))
            return True
        if not self.reaches_node:
            trials.left -= 1
        frame = QUERY_HEAD.pack(MARK, handle, len(arguments), EMPTY_LINE) + arguments
        self._connection.send(frame, _AnswerParser(self, trials))
        return True


class _OfferParser(ResponseParser):
    """A parser that keeps the handle in a response."""

    def __init__(self, handles: dict[bytes, bytes], head: bytes) -> None:
        super().__init__()
        self._handles, self._head = handles, head

    def response(self) -> Response:
        response = super().response()
        if len(handle := response.header(FRAMES)) == HANDLE_BYTES:
            self._handles[self._head] = handle.encode("latin-1")
        return response


class _AnswerParser(msgspec.Struct):
    """A parser of the answer to a frame, which may be an HTTP response."""

    sender: FrameSender
    trials: FrameTrials
    is_over: bool = False
    keeps_connection: bool = False
    received: bytes = b""
    framed: FramedResponse | None = None
    http: ResponseParser | None = None

    def feed(self, data: bytes) -> None:
        if self.http is None and (self.received or data.startswith(MARK)):
            self.received = frame = self.received + data
            if len(frame) < _HEAD_BYTES:
                return
            _, token_bytes, result_bytes = ANSWER_HEAD.unpack_from(frame)
            result_at = _HEAD_BYTES + token_bytes
            if len(frame) >= (size := result_at + result_bytes):
                token, result = frame[_HEAD_BYTES:result_at], frame[result_at:size]
                self.is_over, self.keeps_connection = True, len(frame) == size
                self.framed = FramedResponse(
                    200, [(_TOKEN, token)], b'{"answer":%b}' % result, result=result, token=token.decode("latin-1")
                )
            return
        self.http = self.http or ResponseParser()
        self.http.feed(data)
        self.is_over, self.keeps_connection = self.http.is_over, self.http.keeps_connection

    def response(self) -> Response:
        response = self.framed or cast(ResponseParser, self.http).response()
        if not self.sender.reaches_node:
            # A proxy may run on Ropewalk's own server, which refuses what it can't parse with a problem too.
            is_unparsed = response.status == HTTPStatus.BAD_REQUEST and not self.keeps_connection
            if is_unparsed or not (response.header(_TOKEN) or _OWN_PROBLEM in response.body):
                self.keeps_connection = False
                return _REFUSED
            self.sender.reaches_node, self.trials.left = True, _TRIALS_MAX
        return response

    def response_at_end(self, _: Exception | None, /) -> Response:
        return _CUT_OFF
