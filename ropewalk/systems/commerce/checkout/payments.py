"""A shop's payments in the payments ledger: authorised as a pending transfer, and captured by posting it.

    authorised   the transfer is pending      voided     it was voided
    captured     it was posted                refunded   another transfer gave the money back

The shop's ledger has one account for what its customers' banks pay, and one for its sales. Card approval is
simulated: with SIMULATION_SECRET set, there is a `mock_payment_handler`. Workers take all other payments, which are
not in this ledger: see `external_payments`.

Checked by: tests/systems/commerce/checkout/test_checkout_saga.py, test_bad_input.py
"""

import os
from collections.abc import Iterator, Sequence
from typing import Any, Final
from weakref import WeakSet

import msgspec

from ropewalk.core import NO_ID
from ropewalk.errors import Rejected
from ropewalk.runtime import Risk, ServiceHandle
from ropewalk.storage import STRONG
from ropewalk.systems.commerce.checkout import external_payments
from ropewalk.systems.commerce.checkout.documents import Text, Wire
from ropewalk.systems.commerce.checkout.messages import Outside, PaymentRow, RefundRow
from ropewalk.systems.payments.banks.accounts import Move
from ropewalk.systems.payments.chains.chains import transfer_id
from ropewalk.systems.payments.chains.messages import Transfer
from ropewalk.systems.payments.ledger import commands as ledger
from ropewalk.systems.payments.ledger.commands import Operation
from ropewalk.systems.payments.ledger.layout import AccountFlags, get, ids_of
from ropewalk.systems.payments.ledger.records import Account, account_rows
from ropewalk.systems.payments.routes.cross_shard import create, waits

NAME: Final = "payments"
"""The name of the companion service that holds the shop's ledger."""

HANDLER: Final = "mock_payment_handler"
SECRET: Final = "SIMULATION_SECRET"
"""The environment variable that enables simulated payments, and holds the secret for test-only routes."""

_SIMULATED_PAYMENTS: Final = Risk(
    "simulated_payments",
    "The shop accepts simulated payments.",
    "Anybody can order without paying.",
    f"Start without {SECRET}, and name your own handler in ROPEWALK_PAYMENT_HANDLER.",
)
"""Only commerce has this check."""

SLOW_S: Final = 2.0

BUYERS: Final = 1
"""The account that every captured payment comes from."""

_DECLINED, _SALES = 2, 3
_LEDGER: Final = 1
_CODE: Final = 1
_ID_BYTES: Final = 16

_PAYERS: Final = {"success_token": BUYERS, "slow_token": BUYERS, "fail_token": _DECLINED}
"""The paying account for each test token. `_DECLINED` has no funds, so its payments fail."""

_PURPOSES: Final = (Move.CHAIN_RESERVE, Move.CHAIN_RELEASE, Move.CHAIN_SETTLE, Move.CHAIN_GIVE_BACK)
_STATES: Final = ("authorised", "voided", "captured", "refunded")

_OPENED: Final[WeakSet[ServiceHandle]] = WeakSet()
"""The ledgers in which this process knows that the shop's accounts exist."""


class Credential(Wire, frozen=True):
    """A payment credential: a handler's token, or a card."""

    type: Text
    token: Text = ""


class Instrument(Wire, frozen=True):
    """A buyer's payment instrument. If nothing is shipped, its `billing_address` must have the checkout's tax."""

    handler_id: Text
    credential: Credential | None = None
    selected: bool = False
    billing_address: Any = None


class Instruments(msgspec.Struct, frozen=True, gc=False):
    """A buyer's payment instruments. If none is selected, the first is used."""

    instruments: tuple[Instrument, ...] = ()


class Paying(msgspec.Struct, frozen=True, gc=False):
    """The body of a request to complete a checkout. Older agents send `payment_data`, a single instrument.

    A mandate in `ap2` is refused, because the shop can't verify it.
    """

    payment: Instruments | None = None
    payment_data: Instrument | None = None
    ap2: Any = None

    @property
    def instrument(self) -> Instrument | None:
        """The instrument to charge: the selected one, else the first, else `payment_data`."""
        given = self.payment.instruments if self.payment else ()
        chosen = next((each for each in given if each.selected), None)
        return chosen or (given[0] if given else self.payment_data)


class Payer(msgspec.Struct, frozen=True, gc=False):
    """A payer in the shop's ledger: the account, and how many seconds their bank takes to approve."""

    account: int
    after_s: float = 0.0


NO_PAYER: Final = Payer(_DECLINED)
"""The payer of a free order. It has no funds, so the payment fails if the total has risen meanwhile."""


class Payment(msgspec.Struct, frozen=True, gc=False):
    """A payment: `authorised`, `captured`, `voided` or `refunded`. It stays `captured` after a partial refund.

    `currency` is empty for the simulated payments of earlier releases.
    """

    id: str
    checkout_id: str
    order_id: str | None
    amount: int
    state: str
    refunds: tuple[RefundRow, ...] = ()
    currency: str = ""


def secret() -> str:
    """Return the simulation secret, or an empty string if simulation is disabled."""
    return os.environ.get(SECRET, "")


def payment_risks() -> Iterator[Risk]:
    """Yield the finding of `ropewalk check` if payments are simulated."""
    if secret():
        yield _SIMULATED_PAYMENTS


def handlers() -> tuple[str, ...]:
    """Return the names of the handlers with which buyers can pay."""
    return tuple(dict.fromkeys([name for name in (HANDLER if secret() else "", external_payments.handler()) if name]))


def payer_of(instrument: Instrument) -> Payer | Outside:
    """Return an instrument's payer. Raises Rejected for an unknown handler, or an external one without a token."""
    known, token = handlers(), instrument.credential.token if instrument.credential else ""
    if instrument.handler_id not in known:
        told = f"Use {' or '.join(known)}." if known else f"The shop has none. Set {SECRET} to simulate payments."
        raise Rejected(f"Unknown payment handler {instrument.handler_id!r}. {told}")
    if instrument.handler_id != HANDLER or not secret():
        if not token:
            raise Rejected(f"The instrument of {instrument.handler_id!r} has no token. Add it as credential.token.")
        return Outside(instrument.handler_id, token)
    return Payer(_PAYERS.get(token, BUYERS), SLOW_S if token == "slow_token" else 0.0)


def transfer_of(payer: int, amount: int) -> Transfer:
    """Return the ledger transfer from a payer's account to the shop's sales account."""
    debit, credit = (account.to_bytes(_ID_BYTES, "little") for account in (payer, _SALES))
    return Transfer(debit, credit, amount, _LEDGER, _CODE)


async def open_accounts(service: ServiceHandle, *, deadline_s: float) -> None:
    """Create the shop's ledger accounts, if they don't exist yet."""
    own = service.companions[NAME]
    if own in _OPENED:
        return
    empty = [AccountFlags.DEBITS_MUST_NOT_EXCEED_CREDITS.name.lower()]
    accounts = [
        Account(id=str(number), ledger=_LEDGER, code=_CODE, flags=empty if number == _DECLINED else [])
        for number in (BUYERS, _DECLINED, _SALES)
    ]
    command = ledger.encode(Operation.CREATE_ACCOUNTS, account_rows(accounts))
    await create(own, command, waits(NO_ID, deadline_s=deadline_s))
    _OPENED.add(own)


async def states_of(service: ServiceHandle, rows: Sequence[PaymentRow], *, deadline_s: float) -> list[Payment]:
    """Return payments with their current states.

    Payments that never requested money are omitted. So are external payments until their checkout is completed or
    they are given up.
    """
    own = [row for row in rows if not row.handler]
    wanted = {row.id: [transfer_id(purpose, row.id) for purpose in _PURPOSES] for row in own}
    found = await _found(service, [id_ for ids in wanted.values() for id_ in ids], deadline_s=deadline_s)
    payments = []
    for row in rows:
        ids = wanted.get(row.id, ())
        reached = [state for id_, state in zip(ids, _STATES, strict=False) if id_ in found]
        state = row.state or (reached[-1] if reached else "")
        if state:
            order = row.order_id if state in ("captured", "refunded") else None
            payments.append(
                Payment(row.id, row.checkout_id, order, row.amount, state, row.refunds or (), row.currency)
            )
    return payments


async def _found(service: ServiceHandle, ids: Sequence[int], *, deadline_s: float) -> set[int]:
    """Return the subset of `ids` for which the ledger has a transfer."""
    if not ids:
        return set()
    query = ledger.encode(Operation.LOOKUP_TRANSFERS, ids_of(ids))
    read = await service.companions[NAME].partitions[0].read(query, level=STRONG, deadline_s=deadline_s)
    return {get(row, "id") for row in ledger.decode_reply(Operation.LOOKUP_TRANSFERS, read.answer)}
