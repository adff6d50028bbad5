"""A blocking caller's read that repeats an earlier one, with other arguments, to the only process there is.

Choosing the destination, checking its health and building the request cost the caller as much as the exchange itself.
So after an ordinary first attempt has succeeded, the next few reads reuse its decisions and its encoded head.

Promise:    the request is the one that `client.first_attempts` would send, which gets all but a prompt result.
Checked by: tests/app/node/client/test_first_attempts.py
"""

from http import HTTPStatus
from typing import Final

import msgspec

from ropewalk.app.node.client.call_batcher import Answer, CallBatcher, RemoteCall
from ropewalk.app.node.client.call_requests import reply_in
from ropewalk.http.clients.connection_pool import ConnectionPool
from ropewalk.http.clients.transport import FirstAttempt, HttpRequest
from ropewalk.runtime.service.operations import TOKEN

_REPEATS_MAX: Final = 64
"""Reads between two ordinary attempts. The search for a server's workers is delayed by as many."""

_TRUSTED_S: Final = 0.001
"""A server hardly ever closes a connection so soon after its answer, and then a read is just sent again."""

_KINDS_MAX: Final = 1_024
_OK: Final = int(HTTPStatus.OK)
_TOKEN: Final = TOKEN.lower().encode()


class _Precedent(msgspec.Struct, frozen=True):
    """An attempt that has succeeded, without its body."""

    request: HttpRequest
    head: bytes
    url: str
    pool: ConnectionPool
    wait_s: float


class RepeatedReads:
    """The precedents of one connection. Threads share them without a lock: a race only miscounts the repeats."""

    def __init__(self, batcher: CallBatcher) -> None:
        self._batcher = batcher
        self._precedents: dict[tuple[str, str, float], _Precedent] = {}
        self._repeats_left = 0

    def note_success(self, work: RemoteCall, attempt: FirstAttempt, wait_s: float) -> None:
        """Let later reads follow a plain read's attempt, unless there is a choice of processes."""
        leaders = self._batcher.leaders
        if leaders.has_several_urls or leaders.leaders:
            return
        if len(self._precedents) >= _KINDS_MAX:
            self._precedents.clear()
        request = msgspec.structs.replace(attempt.request, body=None)
        kind = work.function.name, work.stamp, work.options.deadline_s
        self._precedents[kind] = _Precedent(request, attempt.head, attempt.url, attempt.pool, wait_s)
        self._repeats_left = _REPEATS_MAX

    def ask(self, work: RemoteCall) -> Answer | None:
        """Return the result of a plain read, or None. If it was sent all the same, `work.attempt` is set."""
        known = self._precedents.get((work.function.name, work.stamp, work.options.deadline_s))
        if known is None or self._repeats_left <= 0:
            return None
        pool = known.pool
        if (http := pool.borrow(None, discovers=False, trusted_s=_TRUSTED_S)) is None:
            return None
        self._repeats_left -= 1
        began_s, connection = pool.now_s(), http.connection
        try:
            http.send(known.head, work.call.arguments, pool.frame_trials)
            connection.wait_sync(known.wait_s)
        except BaseException:
            http.close()
            raise
        if (
            (response := connection.response) is not None
            and response.status == _OK
            and not (response.why or http.sets_cookie(response))
            and (reply := reply_in(response.body, work.function)) is not None
        ):
            pool.give_back(http)
            self._batcher.leaders.count_calls(1)
            self._batcher.http.report_answer(known.url, pool.now_s() - began_s)
            return reply, response.header(_TOKEN)
        self._repeats_left = 0
        request = msgspec.structs.replace(known.request, body=work.call.arguments)
        work.attempt = FirstAttempt(request, known.url, pool, http)
        work.attempt.began_s = began_s
        return None
