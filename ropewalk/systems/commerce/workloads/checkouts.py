"""The checkout workload: sagas take both stock, in three partitions, and a payment in the ledger, or neither.

In every consistent cut, a captured payment has its units claimed. At rest, every checkout has ended or is stuck, and
the units gone equal those in completed orders. A discount code is never in more orders than its limit.

Checked by: tests/systems/commerce/test_stock_workload.py
"""

from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Any, Final

import msgspec

from ropewalk.coordination.sagas import Compensate, GetSaga, Saga, Start, with_sagas
from ropewalk.coordination.sagas import State as SagaState
from ropewalk.core import NO_ID, Machine, PartitionId, Request, encode_value
from ropewalk.errors import invariant
from ropewalk.http import with_companions
from ropewalk.storage import SegmentStore
from ropewalk.systems.commerce.checkout.checkout_saga import COMPLETE, COMPLETE_OUTSIDE, Completing
from ropewalk.systems.commerce.checkout.checkout_saga import Asked as Paying
from ropewalk.systems.commerce.checkout.documents import (
    Applied,
    Checkout,
    Destination,
    Discounts,
    Fulfillment,
    Item,
    Method,
    Payment,
    Total,
)
from ropewalk.systems.commerce.checkout.documents import Line as CheckoutLine
from ropewalk.systems.commerce.checkout.machine import COMPLETED, IN_PROGRESS
from ropewalk.systems.commerce.checkout.messages import GetCheckout, Look, Put, PutShop
from ropewalk.systems.commerce.checkout.payments import Payer
from ropewalk.systems.commerce.checkout.pricing import READY
from ropewalk.systems.commerce.checkout.service import shop
from ropewalk.systems.commerce.checkout.settings import Discount, Shop
from ropewalk.systems.commerce.stock.messages import GetReservation, GetStock, Supply
from ropewalk.systems.commerce.stock.service import stock_of
from ropewalk.systems.payments.banks.accounts import Move
from ropewalk.systems.payments.chains.chains import transfer_id
from ropewalk.systems.payments.ledger.commands import Operation, decode_reply, encode
from ropewalk.systems.payments.ledger.layout import AccountFlags, get, ids_of
from ropewalk.systems.payments.ledger.records import Account, account_rows
from ropewalk.systems.payments.service import ledger_with
from ropewalk.testing import Asked, Cut

SKUS: Final = ("SKU-0", "SKU-1", "SKU-2", "SKU-3")
UNITS: Final = 8
CHECKOUTS: Final = 16
TRIES: Final = 3
"""How many payments may be attempted for one checkout."""

_BY_THE_SHOP: Final = 0.8
"""The share of sagas that the shop starts itself. A caller starts the others, some for the same payment."""

_HOLD_S: Final = 5
_STEP_S: Final = 4
_PRICE: Final = 500
_USES_MAX: Final = 2
_DISCOUNT: Final = Discount("FIRST", "fixed", 100, "For the first buyers", uses_max=_USES_MAX)
_DISCOUNTED: Final = range(0, CHECKOUTS, 3)
"""The checkouts that compete for the discount code's uses."""

_BUYERS, _DECLINED, _SALES = 1, 2, 3


def _impatient(saga: Saga) -> Saga:
    """Return the saga with step timeouts shorter than a network partition may last."""
    return msgspec.structs.replace(
        saga, steps=[msgspec.structs.replace(step, timeout_s=_STEP_S) for step in saga.steps]
    )


SHOP: Final = with_sagas(
    with_companions(shop(()), stock_of(3), ledger_with()),
    _impatient(COMPLETE),
    _impatient(COMPLETE_OUTSIDE),
    has_workers=False,
)
SERVICES: Final = {each.name: each for each in SHOP.together()}
STOCK, SAGAS, LEDGER = (SERVICES[name] for name in ("stock", "commerce-sagas", "payments"))


class Checkouts:
    """The checkout workload, with payments in the shop's ledger."""

    places: Sequence[PartitionId] = [place for each in SERVICES.values() for place in each.places]
    # Pauses between the tries of a step that fails double.
    quiet_s = 30.0

    def machine(self, shelf: SegmentStore, place: PartitionId) -> Machine:
        return SERVICES[place.service].machine(shelf, place)

    def opening(self) -> Sequence[Asked]:
        empty = [AccountFlags.DEBITS_MUST_NOT_EXCEED_CREDITS.name.lower()]
        accounts = [
            Account(id=str(number), ledger=1, code=1, flags=empty if number == _DECLINED else [])
            for number in (_BUYERS, _DECLINED, _SALES)
        ]
        opened = Request(NO_ID, encode(Operation.CREATE_ACCOUNTS, account_rows(accounts)))
        return [
            (LEDGER.log_of(""), opened),
            _to_shop(PutShop(Shop(hold_s=_HOLD_S, discounts=(_DISCOUNT,))), b"shop"),
            *[(STOCK.log_of(sku), _request(Supply(sku, UNITS), sku.encode())) for sku in SKUS],
            *[_to_shop(Put(_checkout(number), 0), b"%d" % number) for number in range(CHECKOUTS)],
        ]

    def request(self, random: Random) -> Asked:
        number = random.randrange(CHECKOUTS)
        id_ = f"payment-{number}-{random.randrange(TRIES)}"
        command: Start | Compensate = Compensate(id_, "ada", "the customer called")
        if random.random() < 0.95:
            asked = self.completing(number, id_)
            if random.random() < _BY_THE_SHOP:
                return _to_shop(asked.command, random.randbytes(16))
            command = Start(id_, asked.saga, msgspec.to_builtins(asked))
        return SAGAS.log_of(id_), Request(random.randbytes(16), encode_value(command))

    def completing(self, number: int, id_: str) -> Paying:
        """Return the saga input for the payment `id_` of checkout `number`."""
        payer = Payer(_DECLINED if id_.endswith("0") and number % 3 == 0 else _BUYERS)
        return Completing(id_, f"checkout_{number}", payer)

    def query(self, random: Random) -> tuple[str, bytes]:
        sku = random.choice(SKUS)
        return STOCK.log_of(sku), encode_value(GetStock(sku))

    def judge(self, _: PartitionId) -> None:
        return None

    def check(self, cut: Cut) -> None:
        ids = [f"payment-{number}-{again}" for number in range(CHECKOUTS) for again in range(TRIES)]
        captured = self.captured(cut, ids)
        for id_ in captured:
            held = cut.read(STOCK.log_of(id_), GetReservation(id_))
            is_claimed = held is not None and held.get("state") == "claimed"
            invariant(is_claimed, "a captured payment has its units claimed", payment=id_, held=held)
        _check_discount(cut)
        if cut.is_at_rest:
            _check_at_rest(cut, {id_: cut.read(SAGAS.log_of(id_), GetSaga(id_)) for id_ in ids}, captured)

    def captured(self, cut: Cut, ids: Sequence[str]) -> list[str]:
        """Return the ids of the payments that are captured and not refunded."""
        machine = cut.machines[LEDGER.log_of("")]
        wanted = {id_: [transfer_id(each, id_) for each in (Move.CHAIN_SETTLE, Move.CHAIN_GIVE_BACK)] for id_ in ids}
        query = encode(Operation.LOOKUP_TRANSFERS, ids_of([each for both in wanted.values() for each in both]))
        found = {get(row, "id") for row in decode_reply(Operation.LOOKUP_TRANSFERS, machine.read(query))}
        return [id_ for id_, (settled, back) in wanted.items() if settled in found and back not in found]


def _check_discount(cut: Cut) -> None:
    checkouts = [cut.read(SHOP.log_of(""), GetCheckout(f"checkout_{number}")) for number in _DISCOUNTED]
    using = [each["id"] for each in checkouts if each is not None and each["status"] in (IN_PROGRESS, COMPLETED)]
    invariant(len(using) <= _USES_MAX, "a discount code is used no more often than its limit", using=using)
    is_used_up = bool(cut.read(SHOP.log_of(""), Look())["used_up"])
    invariant(is_used_up == (len(using) == _USES_MAX), "a failed payment returns its use of a code", using=using)


def _check_at_rest(cut: Cut, sagas: dict[str, Any], captured: Sequence[str]) -> None:
    states = {id_: view["summary"]["state"] for id_, view in sagas.items() if "summary" in view}
    ended = (SagaState.COMPLETED, SagaState.COMPENSATED, SagaState.STUCK)
    invariant(all(state in ended for state in states.values()), "at rest every saga has ended", states=states)
    if SagaState.STUCK in states.values():
        # What is stuck may hold something: an operator sees to it.
        return
    for number in range(CHECKOUTS):
        checkout = cut.read(SHOP.log_of(""), GetCheckout(f"checkout_{number}"))
        invariant(checkout["status"] != IN_PROGRESS, "at rest no checkout waits for a saga", checkout=checkout)
    completed = [id_ for id_, state in states.items() if state == SagaState.COMPLETED]
    invariant(completed == captured, "who has paid has an order", completed=completed, captured=captured)
    sold: Counter[str] = Counter()
    for id_ in completed:
        sold.update({line.item.id: line.quantity for line in _checkout(int(id_.split("-")[1])).line_items})
    for sku in SKUS:
        found = cut.read(STOCK.log_of(sku), GetStock(sku))
        invariant(
            (found["on_hand"], found["reserved"]) == (UNITS - sold[sku], 0),
            "units gone are those of orders",
            sku=sku,
            found=found,
            sold=sold,
        )


def _checkout(number: int) -> Checkout:
    """Return a ready checkout, derived entirely from its number."""
    random = Random(number)
    lines = tuple(
        [
            CheckoutLine(Item(sku, sku, _PRICE), random.randint(1, 2), f"li_{index}")
            for index, sku in enumerate(random.sample(SKUS, random.randint(1, 2)))
        ]
    )
    applied = (Applied(_DISCOUNT.code, _DISCOUNT.title, _DISCOUNT.value),) if number in _DISCOUNTED else ()
    total = Total("total", _PRICE * sum(line.quantity for line in lines) - sum(each.amount for each in applied))
    method = Method("shipping", destinations=(Destination(id="home"),), selected_destination_id="home")
    return Checkout(
        f"checkout_{number}", lines, READY, "USD", (total,), [], Payment(), "", fulfillment=Fulfillment((method,)),
        discounts=Discounts(applied=applied),
    )  # fmt: skip


def _to_shop(command: msgspec.Struct, id_: bytes) -> Asked:
    return SHOP.log_of(""), _request(command, id_)


def _request(command: msgspec.Struct, id_: bytes) -> Request:
    return Request(id_.ljust(16), encode_value(command))
