"""An ISO 8583 client that pipelines messages, and matches responses by trace number and time.

    async with connected_cards(host, port, specification) as client:
        answer = await client.ask({"t": "0800", "7": …, "11": …, "70": "301"})

Checked by: tests/systems/payments/cards/test_server.py
"""

import asyncio
import os
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host import background_tasks
from ropewalk.http import ClientCredentials
from ropewalk.systems.payments.cards.codec import Codec, Fields
from ropewalk.systems.payments.cards.framing import Frames, framed
from ropewalk.systems.payments.cards.limits import ANSWER_S, READ_BYTES
from ropewalk.systems.payments.cards.specification import Specification

_CLOSED = (
    "The connection was closed before the answer. Open a new one and ask again. Under access control, the port "
    "needs a client certificate (ROPEWALK_CLIENT_CERT) whose holder may write and is not limited."
)


@asynccontextmanager
async def connected_cards(
    host: str,
    port: int,
    specification: Specification,
    *,
    ca: str | Path | None = None,
    client_cert: str | Path | None = None,
) -> AsyncIterator[CardClient]:
    """Connect to an ISO 8583 server until the block ends.

    With a `client_cert` it uses TLS, and trusts the authorities in `ca`. They default to ROPEWALK_CLIENT_CERT and
    ROPEWALK_CA. Raises NotAccepted if the server is unreachable, and Rejected if one of the files can't be used.
    """
    tls = tls_context(ca=ca, client_cert=client_cert)
    try:
        reader, writer = await asyncio.open_connection(
            host, port, ssl=tls, ssl_handshake_timeout=None if tls is None else 2 * ANSWER_S
        )
    except OSError as error:
        if tls is not None and isinstance(error, ssl.SSLError | ConnectionResetError | ConnectionAbortedError):
            raise NotAccepted(
                f"TLS with {host}, port {port} failed ({error.strerror or repr(error)}). Check ROPEWALK_CA. For a "
                "port without TLS, unset ROPEWALK_CLIENT_CERT."
            ) from error
        raise NotAccepted(f"nobody answers card messages at {host}, port {port} ({error.strerror})") from error
    client = CardClient(reader, writer, specification)
    try:
        async with background_tasks(client.listen()):
            yield client
    finally:
        writer.close()
        with suppress(ConnectionError, ssl.SSLError):
            await writer.wait_closed()


def tls_context(*, ca: str | Path | None = None, client_cert: str | Path | None = None) -> ssl.SSLContext | None:
    """Return a client's TLS context, or None without a certificate. Raises Rejected if a file can't be used."""
    if not (os.environ.get("ROPEWALK_CLIENT_CERT") if client_cert is None else client_cert):
        return None
    return ClientCredentials(ca=ca, client_cert=client_cert).tls_context("https:")


class CardClient:
    """A client connection to a card port. Open one with `connected_cards`."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, specification: Specification
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._codec = Codec(specification)
        self._framing = specification.framing
        self._asked: dict[tuple[str, str], asyncio.Future[Fields]] = {}

    async def ask(self, fields: Mapping[str, str], *, deadline_s: float = 2 * ANSWER_S) -> Fields:
        """Send a message and return the response's fields.

        Its trace number and time must be unique among messages in flight. Raises OutcomeUnknown on a timeout or a
        closed connection: the caller should then send a reversal.
        """
        if self._writer.is_closing() or self._reader.at_eof():
            # Nothing below would suspend, so a caller that retries would block the event loop for ever.
            await asyncio.sleep(0)
            raise OutcomeUnknown(_CLOSED)
        name = (fields["11"], fields["7"])
        answer: asyncio.Future[Fields] = asyncio.get_running_loop().create_future()
        self._asked[name] = answer
        self._writer.write(framed(self._codec.pack(fields), self._framing))
        try:
            async with asyncio.timeout(deadline_s):
                await self._writer.drain()
                return await answer
        except TimeoutError:
            raise OutcomeUnknown(f"no answer to trace number {name[0]} in {deadline_s} s: reverse it") from None
        except (ConnectionError, ssl.SSLError) as error:
            raise OutcomeUnknown(f"the connection ended before trace number {name[0]} was answered") from error
        finally:
            self._asked.pop(name, None)

    async def listen(self) -> None:
        """Dispatch responses to waiting callers until the server closes the connection."""
        frames = Frames(self._framing)
        # A connection that is broken is one that the other side has closed.
        with suppress(ConnectionError, ssl.SSLError):
            while received := await self._reader.read(READ_BYTES):
                for message in frames.feed(received):
                    answer = self._codec.unpack(message)
                    asked = self._asked.get((answer.get("11", ""), answer.get("7", "")))
                    if asked is not None and not asked.done():
                        asked.set_result(answer)
        for asked in self._asked.values():
            if not asked.done():
                asked.set_exception(OutcomeUnknown(_CLOSED))
