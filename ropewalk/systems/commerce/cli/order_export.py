"""`ropewalk commerce export-orders`: orders as a CSV file for spreadsheets and accounting.

Checked by: tests/systems/commerce/cli/test_commerce_orders.py
"""

import codecs
import csv
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from ropewalk.cli import CommandClient, atomic_write_to, json_with, print_result, say, with_client
from ropewalk.errors import reason_of, sentence
from ropewalk.systems.commerce.checkout.documents import Address, Buyer, sum_of
from ropewalk.systems.commerce.checkout.messages import OrderRecord
from ropewalk.systems.commerce.checkout.tax_records import OrderTax
from ropewalk.systems.commerce.cli.orders import order_filters, records
from ropewalk.systems.commerce.currencies import amount_text
from ropewalk.text import spreadsheet_cells

_TOTALS: Final = ("subtotal", "discount", "fulfillment", "total")
_BUYER: Final = ("email", "first_name", "last_name", "full_name", "phone_number")
_HEADINGS: Final = (
    *("order", "placed_at", "status", "currency", "sku", "title", "price", "ordered", "quantity", "sent"),
    *(*_TOTALS, "refunded", "payment"),
    *(f"buyer_{name}" for name in _BUYER),
    *(f"shipping_{name}" for name in Address.__struct_fields__),
)
_TAX_HEADINGS: Final = ("tax", "tax_refunded", "tax_included")
_PROGRESS_ORDERS: Final = 10_000


@click.command("export-orders")
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@order_filters
@with_client
def export_orders(client: CommandClient, file: Path, *, as_json: bool, **filters: Any) -> None:
    """Write orders with their buyers to FILE as CSV, with one row for each line.

    An order's totals are only in its first row, so that columns can be summed. If the shop has the setting `tax`,
    the last three columns have each order's tax.
    """
    has_tax = "tax" in client.get("/shop", json_with(currency=str))
    count = 0
    try:
        with atomic_write_to(file) as stream:
            # Without a byte order mark, Excel does not recognize UTF-8.
            writer = csv.writer(codecs.getwriter("utf-8-sig")(stream))
            writer.writerow((*_HEADINGS, *_TAX_HEADINGS) if has_tax else _HEADINGS)
            for count, record in enumerate(records(client, None, **filters), 1):
                writer.writerows(_rows(msgspec.convert(record, OrderRecord), has_tax=has_tax))
                if count % _PROGRESS_ORDERS == 0 and sys.stderr.isatty():
                    say(f"{count:,} orders written", err=True)
    except OSError as error:
        raise click.ClickException(f"{sentence(reason_of(error))} {file} was not written.") from error
    print_result(
        {"file": str(file), "orders": count}, f"{file}: {count:,} order{'s' * (count != 1)}.", as_json=as_json
    )


def _rows(record: OrderRecord, *, has_tax: bool) -> Iterator[list[object]]:
    order, text = record.order, spreadsheet_cells.marked

    def amount(minor: int) -> str:
        return amount_text(minor, record.currency).replace(",", "")

    totals = [amount(sum_of(order.totals, kind)) for kind in _TOTALS]
    totals.append(amount(record.refunded))
    tax = record.tax or OrderTax(included=False, lines=())
    taxes = [amount(tax.charged), amount(tax.refunded), str(tax.included).upper()] if has_tax else []
    buyer = [text(getattr(record.buyer or Buyer(), name)) for name in _BUYER]
    addresses = {some.id: each.destination for each in order.fulfillment.expectations for some in each.line_items}
    for line in order.line_items:
        yield [
            *(record.id, record.placed_at, record.status, record.currency),
            *(text(line.item.id), text(line.item.title), amount(line.item.price)),
            *msgspec.structs.astuple(line.quantity),
            *(*totals, record.payment_id, *buyer),
            *map(text, msgspec.structs.astuple(addresses.get(line.id, Address()))),
            *taxes,
        ]
        totals = [""] * len(totals)
        taxes = [""] * len(taxes)
