"""Catalogue files over HTTP: `/catalogue` imports and exports a product CSV, and `/stocktake` takes counts.

An upload is spooled to a temporary file, and an export is streamed page by page, so both may be larger than memory.

Checked by: tests/systems/commerce/catalogue/test_csv_routes.py
"""

import csv
import io
import re
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from itertools import zip_longest
from typing import Final, cast

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response, StreamingResponse

from ropewalk.http import (
    CallOptions,
    charset_of,
    deadline_s_of,
    json_response,
    level_of,
    query_of,
    receive_upload,
    request_id_of,
)
from ropewalk.runtime import BYTES, JSON, LEVEL_PARAMETERS, WRITE_PARAMETERS, Operation, Parameter, ServiceHandle
from ropewalk.storage import ReadLevel
from ropewalk.systems.commerce.catalogue import service as catalogue
from ropewalk.systems.commerce.catalogue.bulk_requests import stock_levels
from ropewalk.systems.commerce.catalogue.cells import marked, price_text
from ropewalk.systems.commerce.catalogue.columns import COLUMNS
from ropewalk.systems.commerce.catalogue.csv_reader import TRACKER
from ropewalk.systems.commerce.catalogue.importer import Imported, import_file
from ropewalk.systems.commerce.catalogue.limits import FILE_BYTES_MAX
from ropewalk.systems.commerce.catalogue.messages import (
    HELD,
    OTHER,
    SHARED_SKU,
    UNTRACKED,
    GetColumns,
    ProductRows,
    Saved,
    SaveProducts,
    VariantRow,
    cells_of,
)
from ropewalk.systems.commerce.catalogue.state import decimals_in, options_of, variant_id
from ropewalk.systems.commerce.catalogue.stocktake import Stocktake, take_stock
from ropewalk.systems.commerce.stock import service as stock

CSV: Final = "text/csv"

_PART_BYTES: Final = 1_048_576
"""An upload of up to this size stays in memory."""

_PAGE: Final = 200
"""How many products an export reads at a time."""


# The catalogue's export as Shopify's product CSV, which `csv_reader` reads back without loss.
#
# A product's first row has the product's own fields, and each row has a variant, a picture, or both.

_NUMBERS: Final = ("price", "compare_at_price", "cost", "quantity", "weight", "picture_position")
"""The numeric columns. All others are exported as text, even if they look like numbers."""

_NUMBER: Final = re.compile(r"-?[0-9]+(?:\.[0-9]+)?")


def _encoded(rows: Iterable[Iterable[str]]) -> bytes:
    csv.writer(text := io.StringIO(newline="")).writerows(rows)
    return text.getvalue().encode()


def _cell(name: str, text: str) -> str:
    return text if name in _NUMBERS and _NUMBER.fullmatch(text) else marked(text)


def _rows(product: ProductRows, units: Mapping[str, int]) -> Iterator[Mapping[str, str]]:
    """Yield the CSV rows of a product, each as a mapping from column name to cell."""
    about = {"title": product.title, **cells_of(product.cells)}
    if HELD in about and about.get("status") != "archived":
        about["status"] = "draft"
    for number, (variant, picture) in enumerate(zip_longest(product.variants, product.pictures), 1):
        row = {"handle": product.handle, **about}
        if variant is not None:
            row |= _variant_cells(product.handle, variant, units.get(variant.sku, 0))
        if picture is not None:
            row |= {"picture": picture.url, "picture_position": str(number), "picture_alt": picture.alt}
        yield row
        about = {}


def _variant_cells(handle: str, variant: VariantRow, units: int) -> Mapping[str, str]:
    cells = cells_of(variant.cells)
    cells |= {"barcode": variant.barcode, "price": price_text(variant.price or 0, decimals_in(cells))}
    if SHARED_SKU in cells:
        cells["sku"] = cells[SHARED_SKU]
    elif variant.sku != variant_id(handle, options_of(cells)):
        cells["sku"] = variant.sku
    if UNTRACKED not in cells:
        cells |= {"quantity": str(units), "tracker": cells.get("tracker", TRACKER)}
    return cells


# The routes.

_DRY_RUN: Final = Parameter("dry_run", "Only show what the file would change.", bool)
_LOCATION: Final = Parameter("location", "The location whose counts to use. By default all are added up.")
_COUNTED_AT: Final = Parameter("counted_at", "When the shelf was counted, in ISO 8601 with a zone. By default now.")


class _FileOptions(msgspec.Struct, frozen=True):
    """The query of an upload."""

    dry_run: bool = False
    location: str = ""
    counted_at: datetime | None = None


async def _import(node: ServiceHandle, http: HttpRequest) -> Response:
    terms = CallOptions.within(deadline_s_of(http), request_id=request_id_of(http))
    options = query_of(http, _FileOptions)
    async with receive_upload(http, bytes_max=FILE_BYTES_MAX, part_bytes=_PART_BYTES) as upload:
        upload.kept.seek(0)
        imported = await import_file(node, upload.kept, terms, dry_run=options.dry_run, encoding=charset_of(http))
    return json_response(imported.value, token=imported.token)


async def _take_stock(node: ServiceHandle, http: HttpRequest) -> Response:
    terms = CallOptions.within(deadline_s_of(http), request_id=request_id_of(http))
    options = query_of(http, _FileOptions)
    async with receive_upload(http, bytes_max=FILE_BYTES_MAX, part_bytes=_PART_BYTES) as upload:
        upload.kept.seek(0)
        taken = await take_stock(
            node,
            upload.kept,
            terms,
            location=options.location,
            counted_at=options.counted_at,
            dry_run=options.dry_run,
            encoding=charset_of(http),
        )
    return json_response(taken.value, token=taken.token)


async def _export(node: ServiceHandle, http: HttpRequest) -> Response:
    level = level_of(http)
    columns = await node.companions[catalogue.NAME].ask(GetColumns(), level=level, deadline_s=deadline_s_of(http))
    headers = {"content-disposition": 'attachment; filename="products.csv"'}
    return StreamingResponse(_written(node, cast("list[str]", columns.value), level), headers=headers, media_type=CSV)


async def _written(node: ServiceHandle, others: Sequence[str], level: ReadLevel) -> AsyncIterator[bytes]:
    """Yield the export page by page, with Shopify's columns and the catalogue's custom columns, `others`."""
    headings = {each.name: each.heading for each in COLUMNS}
    headings |= {name: marked(name.removeprefix(OTHER)) for name in others}
    yield _encoded([headings.values()])
    after: str | None = ""
    while after is not None:
        page = await node.companions[catalogue.NAME].ask(SaveProducts(after, _PAGE), level=level)
        saved = msgspec.convert(page.value, Saved)
        skus = [variant.sku for product in saved.products for variant in product.variants]
        levels = await stock_levels(node.companions[stock.NAME], skus, level)
        units = {sku: each.available for sku, each in levels.items()}
        rows = (row for product in saved.products for row in _rows(product, units))
        yield _encoded([_cell(name, row[name]) if name in row else "" for name in headings] for row in rows)
        after = saved.next


FILE_OPERATIONS: Final = (
    Operation(
        method="POST",
        path="/catalogue",
        summary="Import a product CSV of Shopify. Bad rows are reported, and the others imported",
        handler=_import,
        body={CSV: bytes, BYTES: bytes},
        answer={JSON: Imported},
        parameters=(*WRITE_PARAMETERS, _DRY_RUN),
        needs="operate",
        group="catalogue",
    ),
    Operation(
        method="POST",
        path="/stocktake",
        summary="Set the units on hand to the counts in an inventory file of Shopify",
        handler=_take_stock,
        body={CSV: bytes, BYTES: bytes},
        answer={JSON: Stocktake},
        parameters=(*WRITE_PARAMETERS, _DRY_RUN, _LOCATION, _COUNTED_AT),
        needs="operate",
        group="stock",
    ),
    Operation(
        method="GET",
        path="/catalogue",
        summary="Export all products as a product CSV of Shopify",
        handler=_export,
        answer={CSV: bytes},
        parameters=LEVEL_PARAMETERS,
        needs="read",
        group="catalogue",
    ),
)
