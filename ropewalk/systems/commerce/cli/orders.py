"""`ropewalk commerce order`, `orders`, `payments` and `refund`: orders, and what was paid for them.

Checked by: tests/systems/commerce/cli/test_commerce_orders.py
"""

from collections.abc import Iterator
from functools import partial
from typing import Any, Final
from urllib.parse import quote
from uuid import uuid4

import click

from ropewalk.cli import (
    CommandClient,
    default_limit_option,
    json_with,
    print_json,
    print_result,
    print_rows,
    print_table,
    say,
    signed,
    stacked,
    with_client,
)
from ropewalk.http import parse_uint
from ropewalk.systems.commerce.checkout.documents import ORDER_UCP, Order
from ropewalk.systems.commerce.checkout.messages import OrderRow, PaymentRow
from ropewalk.systems.commerce.currencies import amount_text, decimals_of

_LINES: Final = {
    "id": "sku",
    "title": "title",
    "price": "price",
    "total": "ordered",
    "fulfilled": "sent",
    "status": "status",
    "discount": "discount",
    "tax": "tax",
    "paid": "paid",
}

_ORDERS: Final = {
    "id": "order",
    "status": "status",
    "unsent": "to send",
    "total": "total",
    "refunded": "refunded",
    "placed_at": "placed",
}

_PAYMENTS: Final = {"id": "payment", "order_id": "order", "amount": "amount", "state": "state"}
_PAYMENT: Final = json_with(id=str, order_id=str | None, amount=int, state=str)

RECORD: Final = json_with(id=str, placed_at=str | None, buyer=dict | None, order=Order)

order_filters: Final = stacked(
    click.option("--email", metavar="ADDRESS", help="Only the orders of this buyer."),
    click.option("--to", metavar="DATE", help="Last day (UTC), or the time before which the orders were placed."),
    click.option("--from", "from_", metavar="DATE", help="First day (UTC), as in 2026-01-31, or a time."),
    click.option("--unsent", is_flag=True, help="Only orders that have units to send."),
)


@click.command()
@click.argument("id_", metavar="ID")
@with_client
def order(client: CommandClient, id_: str, *, as_json: bool) -> None:
    """Show the order with this ID: its lines, what was paid, and where it is."""
    record = client.get(f"/order-records/{quote(id_, safe='')}", RECORD)
    found, buyer = record["order"], record["buyer"] or {}
    if as_json:
        own: dict[str, Any] = {
            name: record[name] for name in ("placed_at", "buyer", "tax", "lines") if name in record
        }
        print_json({"ucp": ORDER_UCP, **found, **own})
        return
    text = partial(amount_text, currency=found["currency"])
    lines = [
        {**line["item"], **line["quantity"], "price": text(line["item"]["price"]), "status": line["status"]}
        for line in found["line_items"]
    ]
    for line, amounts in zip(lines, record.get("lines", ()), strict=False):
        line.update({name: text(amounts[name]) for name in ("discount", "tax", "paid")})
    # A server of an earlier release sends no amounts.
    print_table({name: heading for name, heading in _LINES.items() if name in lines[0]}, lines)
    say()
    for part in found["totals"]:
        say(f"{part.get('display_text') or part['type']}: {text(part['amount'])} {found['currency']}")
        for each in part.get("lines", ()):
            say(f"  {each['display_text']}: {text(each['amount'])} {found['currency']}")
    if record["placed_at"]:
        say(f"{record['placed_at']} placed")
    for event in found["fulfillment"]["events"]:
        say(f"{event['occurred_at']} {event['type']}")
    for each in record.get("tax", {}).get("refunds", ()):
        say(f"{each['occurred_at']} refunded {text(each['amount'])}, including {text(each['tax'])} tax")
    if buyer:
        say(f"buyer: {' '.join(each for each in buyer.values() if isinstance(each, str))}")


@click.command()
@order_filters
@default_limit_option
@with_client
def orders(client: CommandClient, *, limit: int, as_json: bool, **filters: Any) -> None:
    """List orders, oldest first."""

    def shown(row: dict[str, Any]) -> dict[str, Any]:
        currency = row["currency"]
        return {**row, **{name: f"{amount_text(row[name], currency)} {currency}" for name in ("total", "refunded")}}

    rows = ({name: each[name] for name in OrderRow.__struct_fields__} for each in records(client, limit, **filters))
    print_rows(_ORDERS, rows, as_json=as_json, shown=shown)


def records(
    client: CommandClient, limit: int | None, *, unsent: bool, from_: str | None, to: str | None, email: str | None
) -> Iterator[Any]:
    """Yield the order records that match the options of `order_filters`."""
    query: dict[str, Any] = {"unsent": str(unsent).lower(), "from": from_, "to": to, "email": email}
    return client.items("/order-records", RECORD, count_max=limit, **query)


@click.command("erase-buyer")
@click.argument("ids", metavar="ID...", nargs=-1, required=True)
@with_client
def erase_buyer(client: CommandClient, ids: tuple[str, ...], *, as_json: bool) -> None:
    """Erase the buyer, the address and the buyer's saved addresses from the orders with these IDs.

    Lines, amounts and the country stay. This can't be undone. `ropewalk purge` then removes the copies in logs.
    """
    for id_ in ids:
        record = client.delete(f"/order-records/{quote(id_, safe='')}/buyer", RECORD)
        print_result(record, f"Erased the buyer of {id_}.", as_json=as_json)


def _minor_units(text: str, currency: str) -> int:
    decimals = decimals_of(currency)
    whole, _, fraction = text.partition(".")
    minor = parse_uint(whole + fraction.ljust(decimals, "0")) if len(fraction) <= decimals else None
    if not minor:
        detail = (
            f"Invalid amount {text!r}. Use a positive number with up to {decimals} decimal places, in {currency}."
        )
        raise click.BadParameter(detail, param_hint="--amount")
    return minor


def _as_lines(_: click.Context, __: click.Parameter, texts: tuple[str, ...]) -> dict[str, int]:
    lines: dict[str, int] = {}
    for text in texts:
        sku, _sign, digits = text.rpartition("=")
        quantity = parse_uint(digits)
        if not sku or not quantity:
            raise click.BadParameter(f"Invalid value {text!r}. Use SKU=QUANTITY, as in mug=2.")
        lines[sku] = lines.get(sku, 0) + quantity
    return lines


@click.command()
@click.argument("id_", metavar="ID")
@click.option("--amount", metavar="AMOUNT", help="Amount with tax, as in 12.50. Default: all that is left.")
@click.option(
    "--line", "lines", multiple=True, metavar="SKU=N", callback=_as_lines,
    help="Units that a refund with --amount removes from the order. Repeat it for several SKUs.",
)  # fmt: skip
@click.option(
    "--restock/--no-restock", default=None,
    help="Put all removed units on sale again, or none. Default: those that were not sent.",
)  # fmt: skip
@click.option(
    "--sent/--unsent", default=None,
    help="Whether --line names sent units (a return) or unsent ones. Default: unsent ones first.",
)  # fmt: skip
@click.option("--why", default="", help="Reason, which the buyer sees at the order.")
@signed("the payment's refunds")
@with_client
def refund(
    client: CommandClient,
    id_: str,
    *,
    amount: str | None,
    lines: dict[str, int],
    restock: bool | None,
    sent: bool | None,
    why: str,
    who: str,
    as_json: bool,
) -> None:
    """Refund all or part of the payment with this ID. Refunding all that is left revokes its order.

    `ropewalk commerce payments` lists them.
    """
    paid = client.post("/queries/GetPaid", {"id": id_}, json_with(answer=PaymentRow | None))["answer"]
    currency = (paid and paid.get("currency")) or _currency(client)
    minor = None if amount is None else _minor_units(amount, currency)
    body = {"why": why, "who": who, "amount": minor, "lines": lines, "restock": restock}
    if sent is not None:
        body["sent"] = sent
    payment = client.post(f"/payments/{quote(id_, safe='')}/refund", body, _PAYMENT, key=uuid4().hex)
    refunds = payment.get("refunds", ())
    total = amount_text(sum(each["amount"] for each in refunds) if refunds else payment["amount"], currency)
    words = f"{id_}: {total} refunded, and order {payment['order_id']} revoked"
    if payment["state"] != "refunded":
        words = f"{id_}: {total} of {amount_text(payment['amount'], currency)} refunded so far"
    restocked = sum(quantity for each in refunds for _, quantity in each["restocked"])
    print_result(payment, f"{words}. Units restocked: {restocked}" if refunds else words, as_json=as_json)


@click.command()
@default_limit_option
@with_client
def payments(client: CommandClient, *, limit: int, as_json: bool) -> None:
    """List payments in the order in which they were begun."""
    rows = client.items("/payments", _PAYMENT, count_max=limit)
    currency = _currency(client)

    def shown(row: dict[str, Any]) -> dict[str, Any]:
        return {**row, "amount": amount_text(row["amount"], row.get("currency") or currency)}

    print_rows(_PAYMENTS, rows, as_json=as_json, shown=shown)


def _currency(client: CommandClient) -> str:
    return str(client.get("/shop", json_with(currency=str))["currency"])
