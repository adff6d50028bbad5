"""The SQL tables of commerce: variants, stock, orders, their lines and their taxes.

Amounts are integers in the currency's minor unit, as in the API: 1800 with 2 `decimals` is 18.00. `--app payments`
selects the shop's own ledger, which has the tables of payments.

Checked by: tests/systems/test_sql.py
"""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final, NamedTuple, cast

import msgspec

from ropewalk.core import items_with_prefix
from ropewalk.runtime import SystemSnapshot, SystemTable, SystemTables, WideInt
from ropewalk.systems.commerce.catalogue.machine import variants_of
from ropewalk.systems.commerce.catalogue.messages import cells_of
from ropewalk.systems.commerce.catalogue.service import NAME as CATALOGUE
from ropewalk.systems.commerce.catalogue.service import catalogue
from ropewalk.systems.commerce.catalogue.state import is_on_sale, product_key
from ropewalk.systems.commerce.checkout.documents import Address, Buyer, sum_of
from ropewalk.systems.commerce.checkout.order_records import record_of
from ropewalk.systems.commerce.checkout.service import NAME as SHOP
from ropewalk.systems.commerce.checkout.service import shop
from ropewalk.systems.commerce.checkout.state import order_key
from ropewalk.systems.commerce.checkout.tax_records import OrderTax, line_amounts
from ropewalk.systems.commerce.currencies import decimals_of
from ropewalk.systems.commerce.stock.machine import answer
from ropewalk.systems.commerce.stock.messages import GetStock, Stock
from ropewalk.systems.commerce.stock.service import NAME as STOCK
from ropewalk.systems.commerce.stock.service import stock_of
from ropewalk.systems.commerce.stock.state import key_of_item, name_in, successor_of


class _Variant(NamedTuple):
    """A variant of a product in the catalogue."""

    sku: str
    product: str
    title: str
    vendor: str | None
    product_type: str | None
    options: dict[str, str]
    barcode: str | None
    price: WideInt
    compare_at_price: WideInt | None
    decimals: int
    is_on_sale: bool


class _Stock(NamedTuple):
    """The stock of a variant.

    - `on_hand` is `received - sold + returned + adjusted`.
    - A checkout takes its stock before it becomes an order, so `sold` may be ahead of the orders' lines by the
      checkouts in progress.
    """

    sku: str
    on_hand: int
    reserved: int
    available: int
    received: int
    sold: int
    returned: int
    adjusted: int
    policy: str
    renamed_to: str | None


class _Order(NamedTuple):
    """An order. It stays when it is refunded.

    - Revenue is `total - refunded`. Both include any tax.
    - `discount` is negative.
    """

    id: str
    placed_at: datetime | None
    status: str
    currency: str
    decimals: int
    subtotal: WideInt
    discount: WideInt
    fulfillment: WideInt
    total: WideInt
    refunded: WideInt
    unsent: int
    payment_id: str
    agent: str | None
    country: str | None
    buyer_email: str | None
    buyer_name: str | None
    buyer_phone: str | None
    address: dict[str, str] | None


class _OrderLine(NamedTuple):
    """A line of an order.

    - `quantity` is what remains of `ordered` after refunds.
    - `discount` and `tax` are for all that was ordered, without shipping.
    """

    order_id: str
    line: int
    sku: str
    title: str
    price: WideInt
    ordered: int
    quantity: int
    sent: int
    status: str
    discount: WideInt
    tax: WideInt


class _OrderTax(NamedTuple):
    """One tax on one line of a sale or a refund.

    - In `line`, 0 is shipping, and a negative number is a line's share of shipping: -2 is the share of line 2.
    - In `refund`, 0 is the sale itself. A refund's rows have negative amounts, so `sum(tax)` is what you have
      collected.
    - `net` is the taxed amount. If a line has several taxes, each of their rows repeats that amount.
    """

    order_id: str
    refund: int
    line: int
    title: str
    percent: str
    country: str
    region: str | None
    occurred_at: datetime
    is_included: bool
    net: WideInt
    tax: WideInt


def _variants(snapshot: SystemSnapshot) -> Iterator[_Variant]:
    [state] = snapshot.states(CATALOGUE)
    for _, product in items_with_prefix(state, product_key("")):
        cells = cells_of(product.cells)
        for variant in variants_of(state, product, cells):
            yield _Variant(
                sku=variant.sku,
                product=variant.product,
                title=variant.title,
                vendor=cells.get("vendor"),
                product_type=cells.get("type"),
                options=dict(variant.options),
                barcode=variant.barcode or None,
                price=variant.price,
                compare_at_price=variant.compare_at_price,
                decimals=variant.decimals,
                is_on_sale=is_on_sale(cells),
            )


def _stock(snapshot: SystemSnapshot) -> Iterator[_Stock]:
    for state in snapshot.states(STOCK):
        for key, item in items_with_prefix(state, key_of_item("")):
            levels = cast(Stock, answer(state, GetStock(name_in(key))))
            yield _Stock(
                sku=levels.sku,
                on_hand=levels.on_hand,
                reserved=levels.reserved,
                available=levels.available,
                received=item.received,
                sold=item.claimed,
                returned=item.returned,
                adjusted=item.adjusted,
                policy=levels.policy.value,
                renamed_to=successor_of(item) or None,
            )


def _orders(snapshot: SystemSnapshot) -> Iterator[_Order]:
    [state] = snapshot.states(SHOP)
    for _, kept in items_with_prefix(state, order_key("")):
        record = record_of(state, kept)
        buyer = record.buyer or Buyer()
        address = next((each.destination for each in record.order.fulfillment.expectations), Address())
        yield _Order(
            id=record.id,
            placed_at=datetime.fromisoformat(record.placed_at) if record.placed_at else None,
            status=record.status,
            currency=record.currency,
            decimals=decimals_of(record.currency),
            subtotal=sum_of(record.order.totals, "subtotal"),
            discount=sum_of(record.order.totals, "discount"),
            fulfillment=sum_of(record.order.totals, "fulfillment"),
            total=record.total,
            refunded=record.refunded,
            unsent=record.unsent,
            payment_id=record.payment_id,
            agent=record.agent or None,
            country=address.address_country or None,
            buyer_email=buyer.email or None,
            buyer_name=buyer.full_name or f"{buyer.first_name} {buyer.last_name}".strip() or None,
            buyer_phone=buyer.phone_number or None,
            address=msgspec.to_builtins(address) or None,
        )


def _order_lines(snapshot: SystemSnapshot) -> Iterator[_OrderLine]:
    [state] = snapshot.states(SHOP)
    for _, kept in items_with_prefix(state, order_key("")):
        amounts = line_amounts(kept.order, kept.tax or None)
        for number, (line, amount) in enumerate(zip(kept.order.line_items, amounts, strict=True), 1):
            yield _OrderLine(
                order_id=kept.order.id,
                line=number,
                sku=line.item.id,
                title=line.item.title,
                price=line.item.price,
                ordered=line.quantity.original,
                quantity=line.quantity.total,
                sent=line.quantity.fulfilled,
                status=line.status,
                discount=amount.discount,
                tax=amount.tax,
            )


def _order_taxes(snapshot: SystemSnapshot) -> Iterator[_OrderTax]:
    [state] = snapshot.states(SHOP)
    for _, kept in items_with_prefix(state, order_key("")):
        if kept.tax:
            yield from _taxes_of(kept.order.id, cast(str, record_of(state, kept).placed_at), kept.tax)


def _taxes_of(order_id: str, placed_at: str, tax: OrderTax) -> Iterator[_OrderTax]:
    """Yield the rows of the sale, and negative ones for each refund."""
    sale = placed_at, tuple(line.amounts for line in tax.lines)
    refunds = [(each.occurred_at, each.lines) for each in tax.refunds]
    numbers = {line.id: number for number, line in enumerate(tax.lines, 1) if line.id is not None}
    for refund, (occurred_at, rows) in enumerate([sale, *refunds]):
        time = msgspec.convert(occurred_at, datetime)
        sign = -1 if refund else 1
        for line, (net, *amounts) in zip(tax.lines, rows, strict=True):
            number = numbers[line.id] if line.id is not None else -numbers.get(line.shipping_of or "", 0)
            for rate, amount in zip(line.taxes, amounts, strict=True):
                if net or amount:
                    yield _OrderTax(
                        order_id=order_id,
                        refund=refund,
                        line=number,
                        title=rate.title,
                        percent=rate.percent,
                        country=rate.country,
                        region=rate.region or None,
                        occurred_at=time if time.tzinfo else time.replace(tzinfo=UTC),
                        is_included=tax.included,
                        net=sign * net,
                        tax=sign * amount,
                    )


TABLES: Final = SystemTables(
    [shop(()), catalogue, stock_of()],
    [
        SystemTable("variants", _Variant, key=["sku"], reads=[CATALOGUE], rows=_variants, indexes=["product"]),
        SystemTable("stock", _Stock, key=["sku"], reads=[STOCK], rows=_stock),
        SystemTable(
            "orders",
            _Order,
            key=["id"],
            reads=[SHOP],
            rows=_orders,
            indexes=["placed_at"],
            private=["buyer_email", "buyer_name", "buyer_phone", "address"],
        ),
        SystemTable(
            "order_lines", _OrderLine, key=["order_id", "line"], reads=[SHOP], rows=_order_lines, indexes=["sku"]
        ),
        SystemTable(
            "order_taxes",
            _OrderTax,
            key=["order_id", "refund", "line", "title"],
            reads=[SHOP],
            rows=_order_taxes,
            indexes=["occurred_at"],
        ),
    ],
)
