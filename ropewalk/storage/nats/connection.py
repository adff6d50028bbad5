"""A process's connection to a NATS cluster: JetStream requests, and translation to Ropewalk's errors.

Checked by: tests/storage/nats/test_engine.py, tests/storage/nats/test_connection.py, test_security.py
"""

import asyncio
import logging
import os
import ssl
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from time import monotonic
from typing import Any, Final, cast
from urllib.parse import unquote, urlsplit

import httpx
import msgspec
from nats.aio.client import Client, Srv
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription
from nats.aio.transport import TcpTransport
from nats.errors import (
    ConnectionClosedError,
    Error,
    FlushTimeoutError,
    MaxPayloadError,
    NoRespondersError,
    NoServersError,
    OutboundBufferLimitError,
    SecureConnWantedError,
    StaleConnectionError,
)
from nats.errors import TimeoutError as RequestTimeout
from nats.protocol.command import sub_cmd

from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError, reason_of, sentence
from ropewalk.host.io_timeouts import IoTimer
from ropewalk.host.tasks import fail_future
from ropewalk.net.httpx_factory import new_httpx_client
from ropewalk.net.security.trust_store import tls_context_for
from ropewalk.storage.nats.security import Security

LOG = logging.getLogger("ropewalk")

OLDEST_SERVER: Final = (2, 14, 0)
"""The oldest supported nats-server version.

Older ones can lose acknowledged records: nats-server #7955, #7424, #8023.
"""

TESTED_SERVER: Final = (2, 15, 1)

HEADER_ROOM_BYTES: Final = 1_024
"""The part of `max_payload` that is reserved for a message's headers."""

PAYLOAD_MIN: Final = 1_048_576
"""The smallest `max_payload` needed, a server's default. Snapshots are sent in chunks of half that."""

_CONNECT_S: Final = 1
"""The connection timeout for one server, after which the next is tried."""

_CLOSE_S: Final = 2.0
"""How long a server may take to read a closing client's last messages."""

_CERTIFICATE_ALERTS: Final = (
    "TLSV1_ALERT_UNKNOWN_CA",
    "TLSV13_ALERT_CERTIFICATE_REQUIRED",
    "SSLV3_ALERT_BAD_CERTIFICATE",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED",
)
"""OpenSSL's names of the alerts with which a server rejects a client's certificate."""

_API_TRIES: Final = 5
"""The maximum attempts at a JetStream request or a subscription whose connection keeps getting lost."""

_READY_S: Final = 0.5
"""How long a server may take to show that it is ready."""

_RETURN_S: Final = 1.0
"""How often a process that is connected to a remote server checks whether its local server is back."""

_WARN_AGAIN_S: Final = 60.0
"""Minimum interval between logs of the same error. Connections are retried many times a second."""

_NOT_SENT: Final = (ConnectionClosedError, OutboundBufferLimitError, NoServersError)


class ApiError(msgspec.Struct, frozen=True):
    """An error response from JetStream."""

    code: int = 0
    err_code: int = 0
    description: str = ""


class ServerTells(msgspec.Struct, frozen=True):
    """The INFO that a server sends when a client connects."""

    version: str
    jetstream: bool = False
    max_payload: int = 0
    server_name: str = ""
    cluster: str = ""


class Connection:
    """A connection to a NATS cluster. Create it with `connect`."""

    def __init__(self, client: Client, *, timeout_s: float, security: Security | None = None) -> None:
        self._security = security
        self.client = client
        self.timeout_s = timeout_s
        self.server = msgspec.convert(client._server_info, ServerTells)

    @property
    def at(self) -> str:
        """The name of the currently connected server."""
        return str(self.client._server_info.get("server_name", ""))

    async def request(
        self,
        subject: str,
        payload: bytes,
        *,
        timeout_s: float | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Msg:
        """Send a request and return the response.

        Rejected        the payload exceeds the server's limit
        NotAccepted     the subject has no responders, or there is no connection: nothing was sent
        OutcomeUnknown  the request timed out
        """
        given = None if headers is None else {**headers}
        try:
            with heeding_cancellation():
                return await self.client.request(subject, payload, timeout=timeout_s or self.timeout_s, headers=given)
        except MaxPayloadError as error:
            limit = self.client.max_payload
            raise Rejected(
                f"A message of {len(payload)} bytes is larger than the NATS servers accept ({limit}). "
                "Increase max_payload there."
            ) from error
        except NoRespondersError as error:
            raise NoSubscriber(f"No subscriber answers on {subject}.", retry_after_s=0.05) from error
        except _NOT_SENT as error:
            raise NotAccepted(f"No NATS server can be asked on {subject}.", retry_after_s=0.05) from error
        except (Error, TimeoutError, OSError) as error:
            raise OutcomeUnknown(f"No answer from {subject} ({_text(error)}).") from error

    async def api(self, verb: str, body: object = None, *, timeout_s: float | None = None) -> Mapping[str, Any]:
        """Call the JetStream API and return its response. Raises NotAccepted if it is unavailable or refuses.

        A request that was lost with its connection is retried. Servers disconnect a process that is unresponsive for
        a few seconds, for example while it compiles its service.
        """
        payload = b"" if body is None else msgspec.json.encode(body)
        for left in reversed(range(_API_TRIES)):
            connections = self.client.stats["reconnects"]
            try:
                answered = await self.request(f"$JS.API.{verb}", payload, timeout_s=timeout_s)
                break
            except OutcomeUnknown as error:
                if not left or self.client.stats["reconnects"] == connections:
                    raise NotAccepted(str(error), retry_after_s=0.1) from error
        answer: Mapping[str, Any] = msgspec.json.decode(answered.data)
        if "error" in answer:
            raise Refused(verb, msgspec.convert(answer["error"], ApiError))
        return answer

    def is_at(self, server: str) -> bool:
        """Return True if currently connected to the server with this URL."""
        url = self.client.connected_url
        return url is not None and url.netloc == urlsplit(server).netloc.rpartition("@")[2]

    async def keep_returning(self, servers: Sequence[str], *, warns: bool = True) -> None:
        """Reconnect to the first server, the local one, whenever it is ready again after a failure.

        A process that stayed with another host's server would also be interrupted when that host fails.
        """
        login, hosts = _login_of(servers, self._security)
        # If it is at another server from the start, `connect` has said so.
        is_reported = not self.is_at(hosts[0])
        while True:
            await asyncio.sleep(_RETURN_S)
            if self.is_at(hosts[0]):
                is_reported = False
            elif self.client.is_connected:
                reason = await _why_not_ready(hosts[0], self._security, login)
                if reason is None:
                    self.client.set_server_pool(hosts)
                    await self.client.force_reconnect()
                elif warns and not is_reported:
                    is_reported = True
                    _warn_of_passing_over(hosts[0], self.client, reason)

    async def subscribe(self, subject: str, callback: Callable[[Msg], Awaitable[None]]) -> Subscription:
        """Subscribe, and return when the server has confirmed it. Raises NotAccepted if it does not."""
        client = cast(PersistentClient, self.client)
        refused = client.subscriptions_refused
        try:
            async with AsyncExitStack() as undoing:
                subscription = await client.subscribe(subject, cb=callback)
                undoing.push_async_callback(subscription.unsubscribe)
                await self._flush()
                if client.subscriptions_refused > refused:
                    raise NotAccepted(
                        f"NATS refused to subscribe to {subject}. Increase max_subscriptions for this account."
                    )
                undoing.pop_all()
        except Error as error:
            raise NotAccepted(f"Can't subscribe to {subject} at NATS. {_reason(error)}") from error
        return subscription

    async def _flush(self) -> None:
        """Wait until the server has all subscriptions. A reconnection repeats them, but drops a flush's PING."""
        for left in reversed(range(_API_TRIES)):
            connections = self.client.stats["reconnects"]
            try:
                with heeding_cancellation():
                    # Twice: nats.py may send a flush's PING ahead of the commands in its buffer.
                    await self.client.flush()
                    await self.client.flush()
                break
            except FlushTimeoutError:
                if not left or self.client.stats["reconnects"] == connections:
                    raise

    async def close(self) -> None:
        """Close the connection, even if its server has just disappeared."""
        await close(self.client)


class NoSubscriber(NotAccepted):
    """A subject currently has no responders."""


class Refused(NotAccepted):
    """JetStream refused an API request."""

    def __init__(self, verb: str, error: ApiError) -> None:
        super().__init__(f"NATS refused {verb}: {error.description} ({error.err_code})")
        self.error = error


async def connect(
    servers: Sequence[str],
    *,
    name: str,
    timeout_s: float,
    options: Mapping[str, Any] | None = None,
    security: Security | None = None,
    warns: bool = True,
) -> Connection:
    """Connect to any server of a cluster. Raises NotAccepted if that fails, Rejected if one is too old.

    A login in the URL of one server is used for all. Without `warns`, as for a process's second connection, the
    server is not checked, and nothing is logged.
    """
    login, hosts = _login_of(servers, security)
    # A machine that is gone costs the time of a connection before the next one is asked.
    within_s = timeout_s + _CONNECT_S * (len(hosts) - 1)
    now_s = asyncio.get_running_loop().time
    reasons: dict[tuple[str, str], None] = {}
    warned_s: dict[str, float] = {}
    ends_s = now_s() + within_s

    async def report(error: Exception) -> None:
        LOG.debug("NATS: %s", _text(error))
        if is_open:
            if warns:
                _warn_of_refusal(client.attempted, error, warned_s)
        else:
            reasons[client.attempted, _reason(error)] = None
            if now_s() > ends_s and not client.is_closed:
                # If it is cancelled while it closes a connection, it goes on for ever.
                raise TimeoutError

    client, is_open = PersistentClient(security), False
    try:
        await asyncio.wait_for(
            client.connect(
                servers=hosts,
                name=name,
                error_cb=report,
                # The first server is the one on this machine. A lost one is replaced in milliseconds.
                dont_randomize=True,
                connect_timeout=_CONNECT_S,
                reconnect_time_wait=0.02,  # type: ignore[arg-type]
                max_reconnect_attempts=-1,
                ping_interval=1,
                max_outstanding_pings=2,
                pending_size=64 * 1_048_576,
                **login,
                **(options or {}),
            ),
            # In time it ends by itself: see `report`.
            within_s + _CONNECT_S,
        )
    except asyncio.CancelledError:
        await close(client)
        raise
    except (Error, TimeoutError, OSError) as error:
        await close(client)
        told = " ".join(dict.fromkeys(reason for _, reason in reasons)) or _reason(error)
        raise NotAccepted(f"Can't connect to a NATS server at {addresses_of(hosts)}. {told}") from error
    is_open = True
    connection = Connection(client, timeout_s=timeout_s, security=security)
    if not warns:
        return connection
    first = addresses_of(hosts[:1])
    if client.attempted != first:
        _warn_of_passing_over(hosts[0], client, " ".join(reason for server, reason in reasons if server == first))
    try:
        # The account's own max_payload follows the login.
        with suppress(Error), heeding_cancellation():
            await client.flush(_CONNECT_S)
        _check(msgspec.structs.replace(connection.server, max_payload=client.max_payload))
    except RopewalkError, asyncio.CancelledError:
        await connection.close()
        raise
    return connection


async def is_ready(server: str, **login: Any) -> bool:
    """Return True if a server responds and JetStream has a meta leader, which is needed to create streams."""
    return await _why_not_ready(server, None, login) is None


async def _why_not_ready(server: str, security: Security | None, login: Mapping[str, Any]) -> str | None:
    errors: list[Exception] = []

    async def record(error: Exception) -> None:
        errors.append(error)

    client = PersistentClient(security)
    try:
        with heeding_cancellation():
            await client.connect(
                server,
                allow_reconnect=False,
                max_reconnect_attempts=1,
                reconnect_time_wait=0,
                connect_timeout=_CONNECT_S,
                error_cb=record,
                **login,
            )
            answered = await client.request("$JS.API.INFO", timeout=_READY_S)
    except (Error, TimeoutError, OSError) as error:
        return _reason(errors[0] if errors else error)
    finally:
        await close(client)
    return "Its JetStream is not ready." if b'"error"' in answered.data else None


def _warn_of_passing_over(first: str, client: Client, reason: str) -> None:
    LOG.warning(
        "Can't use the first NATS server, %s. %s This node uses %s meanwhile, and so depends on that machine too.",
        addresses_of([first]), reason, cast(PersistentClient, client).attempted,
    )  # fmt: skip


def _warn_of_refusal(server: str, error: Exception, warned_s: dict[str, float]) -> None:
    """Log an error that needs an operator, unless it was logged recently or the server is just down."""
    is_away = isinstance(error, OSError | StaleConnectionError) and not isinstance(error, ssl.SSLError)
    now_s, message = monotonic(), f"NATS at {server}: {_reason(error)}"
    for old in [each for each, at_s in warned_s.items() if now_s > at_s + _WARN_AGAIN_S]:
        del warned_s[old]
    if not is_away and message not in warned_s:
        warned_s[message] = now_s
        LOG.warning("%s", message)


def addresses_of(servers: Sequence[str]) -> str:
    """Return the hosts and ports of servers for a message, without a login."""
    return ", ".join(urlsplit(each).netloc.rpartition("@")[2] for each in servers)


def _login_of(servers: Sequence[str], security: Security | None) -> tuple[Mapping[str, Any], list[str]]:
    """Return the credentials in the server URLs as client options, and the URLs without them."""
    parts = [urlsplit(each) for each in servers]
    hosts = [each._replace(netloc=each.netloc.rpartition("@")[2]).geturl() for each in parts]
    given = next((each for each in parts if each.username), None)
    if given is None:
        return {}, hosts
    user = unquote(given.username or "")
    if security is not None and security.secrets().password is not None:
        return {"user": user}, hosts
    return ({"token": user} if given.password is None else {"user": user, "password": unquote(given.password)}), hosts


def monitor_client(monitor: str, security: Security | None, *, timeout_s: float) -> httpx.AsyncClient:
    """Return a client of a monitoring port: HOST:PORT, or https://HOST:PORT with the TLS options of NATS."""
    url = monitor if "://" in monitor else f"http://{monitor}"

    async def expect_name(request: httpx.Request) -> None:
        if security is not None and security.server_name:
            request.extensions["sni_hostname"] = security.server_name

    tls = (security and security.secrets().tls) or tls_context_for(url)
    return new_httpx_client(
        httpx.AsyncClient, base_url=url, timeout=timeout_s, tls=tls, event_hooks={"request": [expect_name]}
    )


async def check_syncs(monitor: str, security: Security | None = None) -> None:
    """Raise Rejected if a server acknowledges writes before syncing them. `monitor` is its monitoring port.

    Such a server loses acknowledged records in a power failure. By default, NATS syncs every two minutes.
    """
    async with monitor_client(monitor, security, timeout_s=5.0) as http:
        try:
            told = (await http.get("/varz")).json()
        except (httpx.HTTPError, ValueError) as error:
            raise NotAccepted(f"No NATS server answers on its monitoring port {monitor} ({_text(error)}).") from error
    if not told.get("jetstream", {}).get("config", {}).get("sync_always"):
        raise Rejected(
            f"The NATS server at {monitor} may lose acknowledged records. Set its sync_interval to `always`."
        )


@contextmanager
def heeding_cancellation() -> Iterator[None]:
    """Raise CancelledError after the block if the NATS client swallowed this task's cancellation.

    The client does so while it waits for a flush. A task that sends requests in a loop would then run forever.
    """
    own = cast("asyncio.Task[object]", asyncio.current_task())
    cancellations = own.cancelling()
    try:
        yield
    finally:
        if own.cancelling() > cancellations:
            raise asyncio.CancelledError


async def close(client: Client) -> None:
    """Close a client, even if it loses its server meanwhile. Only a real cancellation of this task propagates."""
    own = cast("asyncio.Task[object]", asyncio.current_task())
    cancellations = own.cancelling()
    patience = asyncio.get_running_loop().call_later(_CLOSE_S, _abort, client)
    try:
        await client.close()
    except OSError:
        # It gave up half-way.
        client._status = Client.DISCONNECTED
        await close(client)
    except asyncio.CancelledError:
        # It cancels its own tasks. One that waits for the lost connection's end takes the future along for which this
        # one waits too.
        if own.cancelling() > cancellations:
            raise
    finally:
        patience.cancel()


def _abort(client: Client) -> None:
    """Drop a client's connection at once. A usual close waits until the server has read all, and has ended TLS."""
    if isinstance(client._transport, TcpTransport) and (writer := client._transport._io_writer) is not None:
        writer.transport.abort()


def _check(server: ServerTells) -> None:
    version = tuple(int(part) for part in server.version.partition("-")[0].split(".")[:3])
    needed, tested = (".".join(map(str, each)) for each in (OLDEST_SERVER, TESTED_SERVER))
    if version < OLDEST_SERVER:
        raise Rejected(
            f"The NATS server has version {server.version}, which can lose records. Use {needed} or newer."
        )
    if not server.jetstream:
        raise Rejected(
            "The NATS server runs without JetStream. Add a `jetstream` section with a `store_dir` to its "
            "configuration."
        )
    if server.max_payload < PAYLOAD_MIN:
        LOG.warning(
            "The NATS server or account has max_payload %s, so nodes can't send each other snapshots. Set it to 8MB.",
            server.max_payload,
        )
    if version < TESTED_SERVER:
        LOG.warning("The NATS server has version %s; Ropewalk is tested with %s", server.version, tested)


def _reason(error: Exception) -> str:
    """Return a sentence that explains why connecting to a server failed."""
    if isinstance(error, TimeoutError):
        return "No answer came in time."
    if isinstance(error, ssl.SSLCertVerificationError):
        return (
            f"Its certificate is not accepted: {sentence(error.verify_message)} Use a host name that the certificate "
            "has, or the options tls_name and tls_ca."
        )
    if isinstance(error, ssl.SSLError) and getattr(error, "reason", None) in _CERTIFICATE_ALERTS:
        return (
            f"It rejects this client's certificate ({error.reason}). Set the option tls_cert to a valid one from the "
            "authority in the server's ca_file."
        )
    if isinstance(error, SecureConnWantedError):
        return "The URL demands TLS, and the server does not offer it."
    return sentence(reason_of(error).removeprefix("nats: ") or type(error).__name__)


def _text(error: BaseException) -> str:
    return str(error) or type(error).__name__


# A subclass of the nats.py client that overrides behavior which would stop a node.
#
#     nats.py                                              here
#     closes for good after most of a server's errors      connects again
#     keeps the `max_payload` of the server's greeting     takes that of the account, which comes after the login
#     reads certificates and passwords once                reads changed files before each connection
#     waits for a lost server to close its connection      drops that connection, since the server may be frozen
#     awaits a response with `asyncio.wait_for`            uses a timer, which saves a turn of the event loop

_TOO_MANY_SUBSCRIPTIONS: Final = "maximum subscriptions exceeded"
_NO_PERMISSION: Final = "permissions violation"
"""An error text after which, as after the one above, the server keeps the connection open.

The protocol has no error codes.
"""

_SUBSCRIBE_AGAIN_S: Final = 5.0

_TOKEN_BYTES: Final = 12
"""The random part of a reply subject, which other clients must not be able to guess."""


def _is_not_eof_warning(record: logging.LogRecord) -> bool:
    """Drop asyncio's warning at the end of each TLS connection, which nats-py causes by its use of `start_tls`."""
    return not str(record.msg).startswith("returning true from eof_received()")


class PersistentClient(Client):
    """A NATS client that reconnects after server errors instead of closing itself."""

    def __init__(self, security: Security | None = None) -> None:
        super().__init__()
        self._security = security
        self._account_payload_max: int | None = None
        self._subscribing: asyncio.TimerHandle | None = None
        self.attempted = ""
        """The host and port of the last server that the client tried."""
        self.subscriptions_refused = 0
        logging.getLogger("asyncio").addFilter(_is_not_eof_warning)

    async def _request_new_style(
        self, subject: str, payload: bytes, timeout: float = 1, headers: dict[str, Any] | None = None
    ) -> Msg:
        if not self._resp_sub_prefix:
            await self._init_request_sub()
        loop, token = asyncio.get_running_loop(), os.urandom(_TOKEN_BYTES).hex()
        inbox = cast(bytearray, self._resp_sub_prefix).decode() + token
        response: asyncio.Future[Msg] = loop.create_future()
        self._resp_map[token] = response
        timer = IoTimer(timeout, _time_out, response)
        try:
            await self.publish(subject, payload, reply=inbox, headers=headers)
            return await response
        finally:
            timer.cancel()
            self._resp_map.pop(token, None)

    async def _attempt_reconnect(self) -> None:
        # Before the abort can wake its reader and flusher with an error, nats.py has cancelled them.
        _abort(self)
        await super()._attempt_reconnect()

    async def _connect_to_server(self, s: Srv) -> None:
        _abort(self)
        self.attempted = s.uri.netloc
        if self._security is not None:
            self._secure(self._security)
        # Otherwise a client that is closed as an attempt fails would go on reconnecting for ever.
        with heeding_cancellation():
            await super()._connect_to_server(s)

    def _secure(self, security: Security) -> None:
        secrets = security.secrets()
        if secrets.tls is not None:
            self._tls_required = True
            self.options |= {"tls": secrets.tls, "tls_handshake_first": security.handshakes_first}
            if security.server_name is not None:
                self.options["tls_hostname"] = security.server_name
        if secrets.password is not None:
            self._auth_configured = True
            self.options["token" if self.options["user"] is None else "password"] = secrets.password
        if (key := secrets.key) is not None:
            jwt = key.jwt
            self._auth_configured = True
            self._signature_cb, self._public_nkey = key.sign, key.public
            self._user_jwt_cb = None if jwt is None else lambda: jwt

    async def _process_connect_init(self) -> None:
        try:
            with heeding_cancellation():
                await super()._process_connect_init()
        finally:
            # Until the server repeats the account's limit.
            self._max_payload = min(self._max_payload, self._account_payload_max or self._max_payload)

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:
        await super()._process_info(info, initial_connection)
        if not initial_connection and info.get("max_payload", 0) > 0:
            self._max_payload = self._account_payload_max = info["max_payload"]

    async def _process_err(self, err_msg: str) -> None:
        error = Error(err_msg.strip("'"))
        await self._error_cb(error)
        if _TOO_MANY_SUBSCRIPTIONS in err_msg:
            self.subscriptions_refused += 1
            if self._subscribing is None:
                self._subscribing = asyncio.get_running_loop().call_later(_SUBSCRIBE_AGAIN_S, self._subscribe_again)
        elif _NO_PERMISSION not in err_msg:
            await self._process_op_err(error)

    def _subscribe_again(self) -> None:
        """Resend all subscriptions, since the server does not say which it refused. It ignores duplicates."""
        self._subscribing = None
        if self.is_connected and self._transport is not None:
            for sid, subscription in self._subs.items():
                self._transport.write(sub_cmd(subscription.subject, subscription.queue, sid))


def _time_out(response: asyncio.Future[Msg]) -> None:
    fail_future(response, RequestTimeout())
