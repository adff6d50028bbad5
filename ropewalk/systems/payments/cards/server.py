"""The ISO 8583 server for card networks and acquirers, on the same node as HTTP.

    terms = Terms(key, specification)
    async with open_node(payments, engine) as node, serving_cards(node, terms, port=8583) as address:
        ...

`ropewalk.net.tcp_server` handles flow control and timeouts. A malformed message gets a format error. After an invalid
length the framing is lost, so the connection is closed.

Under access control a client needs TLS and a certificate whose holder may write, unless `cards_tls` is false.

Promise:    every message that is read gets a response, unless its outcome is unknown; reading stops when the block
            ends; logs and traces contain only the card data that `masking` allows.
Checked by: tests/systems/payments/cards/test_server.py, test_secrets.py, test_access.py
"""

import asyncio
import logging
import ssl
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from functools import cache, partial
from typing import Final, NamedTuple

from opentelemetry.trace import INVALID_SPAN, Span, SpanKind
from prometheus_client import Counter, Gauge

from ropewalk.access import Guard, check_permission
from ropewalk.core import Finding
from ropewalk.errors import Rejected
from ropewalk.host import open_tasks
from ropewalk.net import (
    CertificateGate,
    TcpConnection,
    TcpConnectionOwner,
    TcpLimits,
    TcpServer,
    is_local_host,
    serving_tcp,
)
from ropewalk.observability import REGISTRY, TRACER, traces_all
from ropewalk.runtime import Node, ServiceHandle
from ropewalk.systems.payments.cards import limits, messages
from ropewalk.systems.payments.cards.codec import Codec, Fields, Malformed, Read
from ropewalk.systems.payments.cards.commands import Answer, Movement
from ropewalk.systems.payments.cards.framing import Frames, described, framed
from ropewalk.systems.payments.cards.issuers import Issuers
from ropewalk.systems.payments.cards.key_watch import watching_key
from ropewalk.systems.payments.cards.masking import shown
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.cards.specification import SECURITY_FIELDS, SignOn, Specification
from ropewalk.systems.payments.cards.tokens import CardKey
from ropewalk.systems.payments.cards.unsupported import FEE_FIELD, decline_words, unsupported_field

LOG: Final = logging.getLogger("ropewalk")
HOST: Final = "127.0.0.1"
PORT: Final = 8583

USUAL_BOUNDS: Final = TcpLimits(
    limits.CONNECTIONS_MAX, limits.IN_FLIGHT_MAX, limits.UNREAD_BYTES_MAX,
    message_s=limits.FIRST_MESSAGE_S, idle_s=limits.IDLE_S, stop_s=2 * limits.ANSWER_S,
)  # fmt: skip

_FEE_ADVICE: Final = (
    "Set `amount_includes_fee` in the file of --cards-specification: true if the network includes the fee of field "
    "28 in field 4, else false."
)

_answered = Counter("ropewalk_card_messages_answered", "Card messages answered.", ("type", "code"), registry=REGISTRY)
_connections = Gauge("ropewalk_card_connections", "Open connections for card messages.", registry=REGISTRY)
_answers = cache(_answered.labels)


class Terms(NamedTuple):
    """A card port's settings: card key, message specification, connection limit and timeouts."""

    key: CardKey
    specification: Specification
    connections_max: int = limits.CONNECTIONS_MAX
    idle_s: float = limits.IDLE_S
    message_s: float = limits.FIRST_MESSAGE_S


class DeclinedFees:
    """The requests that a port has declined, because its specification doesn't say how a fee is billed."""

    def __init__(self) -> None:
        self.count = 0

    def findings(self) -> Iterator[Finding]:
        """Yield what the operator must do, once there is such a request."""
        if self.count:
            problem = f"Card requests that were declined for their fee: {self.count:,}."
            yield Finding("card_fees", "cards", problem, "The fee could be billed twice.", _FEE_ADVICE)


class Host(NamedTuple):
    """State shared by all connections of a port."""

    codec: Codec
    key: CardKey
    issuers: Issuers
    is_tracing: bool
    declined_fees: DeclinedFees


@asynccontextmanager
async def serving_cards(
    service: ServiceHandle, terms: Terms, *, host: str = HOST, port: int = PORT
) -> AsyncIterator[tuple[str, int]]:
    """Serve card messages until the block ends, and yield the address. Port 0 picks a free port.

    Raises Rejected if it can't listen on `host` and `port`, or if the node's access folder can't verify certificates.
    """
    key, specification, connections_max, idle_s, message_s = terms
    bounds = USUAL_BOUNDS._replace(connections_max=connections_max, idle_s=idle_s, message_s=message_s)
    opened = TcpServer(bounds, _connections.set)
    async with watching_key(service, key), open_tasks() as tasks:
        gate = _gate_of(service, host, tasks)
        shared = Host(Codec(specification), key, Issuers(service, tasks=tasks), traces_all(), DeclinedFees())
        connected = partial(Connection, shared, opened, bounds)
        with service.cluster.attention.watching(shared.declined_fees.findings):
            async with serving_tcp(opened, connected, host=host, port=port, gate=gate) as address:
                yield address


def _gate_of(service: ServiceHandle, host: str, tasks: asyncio.TaskGroup) -> CertificateGate | None:
    """Return the check of client certificates, or None without access control or with `cards_tls = false`."""
    if not isinstance(service, Node) or service.access is None:
        return None
    if not service.access.settings.cards_tls:
        if not is_local_host(host):
            LOG.warning(
                "The card port on %s has no TLS and checks no certificates, because `cards_tls` is false. Anybody "
                "who reaches it can move money. Keep it on a private line.",
                host or "all addresses",
            )
        return None
    if service.guard is None:
        raise Rejected(f"{service.name} can't be served without its guard. Open it with `open_guarded_nodes`.")
    context = service.access.new_server_context(ssl.CERT_REQUIRED)
    return CertificateGate(context, partial(_authorize, service.guard), tasks=tasks)


async def _authorize(guard: Guard, common_name: str) -> None:
    """Raise Problem unless a certificate's holder may write, and is not limited.

    Even a `bank` limit is refused: all issuers share the ids of card messages, so one could use up another's.
    """
    if not common_name:
        raise Rejected("The client certificate must have exactly one common name.")
    check_permission(await guard.certificate_holder(common_name), "write")


class Connection(TcpConnection):
    """An incoming connection to the card port."""

    def __init__(self, host: Host, owner: TcpConnectionOwner, bounds: TcpLimits = USUAL_BOUNDS) -> None:
        self._codec, self._key, self._issuers, self._is_tracing, self._declined_fees = host
        self._specification = self._codec.specification
        super().__init__(Frames(self._specification.framing), owner, bounds)
        self._is_signed_on = self._specification.sign_on is SignOn.OPTIONAL
        self._has_complained = False

    def refuse(self, error: Rejected) -> None:
        """Respond to a framing error with the expected length format."""
        self._complain("Closed a card connection: %s. Choose how messages look with --cards-specification", error)
        words = f"length: {described(self._specification.framing)}"
        self._reject(Malformed(str(error), field="h", read={}, words=words))

    def handle(self, message: bytes) -> None:
        """Forward a card message to its issuer, or respond to it locally."""
        try:
            read = self._codec.read(message)
            if messages.is_answer(read.fields["t"]):
                return
            asked = self._asked(read.fields)
        except Malformed as malformed:
            self._complain("Could not read a card message: %s; it began with %s", malformed, shown(malformed.read))
            self._reject(malformed)
            return
        span = self._span(read.fields)
        if isinstance(asked, Reason):
            self._answer(read, span, Answer(asked))
            return
        verified, includes_fee = self._specification.verified_fields, self._specification.amount_includes_fee
        if number := unsupported_field(read.fields, verified=verified, knows_fee_rule=includes_fee is not None):
            self._decline(read, span, number)
            return
        self.begin()
        self._issuers.ask(asked, partial(self._heard, read, span), messages.card_number_of(read.fields))

    def _asked(self, fields: Fields) -> Movement | Reason:
        """Convert a card message to a command for its issuer, or to a `Reason` to respond with. Raises Malformed."""
        if fields["t"] not in messages.NETWORK:
            flag = self._specification.partial_approval
            # An advice can't be declined, so without a rule it is billed for field 4 alone.
            includes_fee = self._specification.amount_includes_fee is not False
            asked = messages.movement_of(fields, self._key, partial=flag, includes_fee=includes_fee)
            return asked if self._is_signed_on else Reason.NOT_SIGNED_ON
        code = fields.get("70")
        if code in (messages.Management.SIGN_ON, messages.Management.SIGN_OFF):
            self._is_signed_on = code == messages.Management.SIGN_ON
        return Reason.APPROVED if code in list(messages.Management) else Reason.UNSUPPORTED

    def _decline(self, read: Read, span: Span, number: str) -> None:
        if number in SECURITY_FIELDS:
            self._complain(
                "Declined a card request, because Ropewalk can't verify its field %s. If a security module checks it "
                "first, add it to `verified_fields` in the file of --cards-specification",
                number,
            )
        elif number == FEE_FIELD:
            self._declined_fees.count += 1
            self._complain("Declined a card request with a fee. %s", _FEE_ADVICE)
        self._answer(read, span, Answer(Reason.UNSUPPORTED), words=decline_words(number))

    def _heard(self, read: Read, span: Span, answer: Answer | None) -> None:
        """Send the issuer's response. If the outcome is unknown, send none, so that the sender reverses."""
        if answer is None:
            span.end()
        else:
            self._answer(read, span, answer)
        self.end()

    def _answer(self, read: Read, span: Span, answer: Answer, *, words: str = "") -> None:
        fields = messages.answer_fields(read.fields, answer)
        if words:
            fields["44"] = words
        self._write(fields, partial(self._codec.answer, fields, read))
        if span.is_recording():
            span.set_attributes({"iso8583.response_code": fields["39"]})
        span.end()

    def _reject(self, malformed: Malformed) -> None:
        fields = messages.reject_fields(malformed)
        if fields is not None:
            self._write(fields, partial(self._codec.pack, fields))

    def _write(self, fields: Fields, packed: Callable[[], bytes]) -> None:
        if not self.is_open:
            return
        framing = self._specification.framing
        try:
            message = framed(packed(), framing)
        except Rejected:
            # What it repeats may not fit the specification, nor words of ours; nor all of it one message.
            message = framed(self._codec.pack({"t": fields["t"], "39": fields["39"]}), framing)
        _answers(fields["t"], fields["39"]).inc()
        self.answer(message)

    def _complain(self, message: str, *facts: object) -> None:
        """Log a problem with this connection: the first as a warning, later ones as info."""
        LOG.log(logging.INFO if self._has_complained else logging.WARNING, message, *facts)
        self._has_complained = True

    def _span(self, fields: Fields) -> Span:
        if not self._is_tracing:
            return INVALID_SPAN
        attributes = {f"iso8583.{number}": text for number, text in shown(fields).items()}
        return TRACER.start_span(f"iso8583 {fields['t']}", kind=SpanKind.SERVER, attributes=attributes)
