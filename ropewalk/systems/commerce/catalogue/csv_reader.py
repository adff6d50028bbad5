"""The product CSV reader: rows become products with variants, and bad rows become errors with line and column.

    reading = Reading(lines_of(file))
    for batch in reading.batches():         products of about `BATCH_ROWS` rows
        ...                                 report those that the catalogue refuses: reading.refuse(unfit)
    reading.errors

A product's rows need not be adjacent. Rows that precede the one with its title are buffered, up to a limit, and
processed last.

Promise:    each row is imported, or there is an error about it.
Checked by: tests/systems/commerce/catalogue/test_csv_reader.py
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from functools import lru_cache, partial
from itertools import compress
from operator import itemgetter
from typing import Final, NamedTuple

import msgspec

from ropewalk.http import bad_request
from ropewalk.systems.commerce.catalogue.cells import (
    BadCell,
    barcode_of,
    cents_of,
    continues_selling,
    is_false,
    price_of,
    price_text,
    quoted,
    sku_of,
    truth_of,
    units_of,
    unmarked,
)
from ropewalk.systems.commerce.catalogue.columns import INVENTORY_ONLY, About, Column, column_of, plain_heading
from ropewalk.systems.commerce.catalogue.csv_files import table_of, thousands_of
from ropewalk.systems.commerce.catalogue.ignored import IgnoredCells
from ropewalk.systems.commerce.catalogue.limits import (
    BATCH_BYTES,
    BATCH_ROWS,
    COLUMNS_MAX,
    ERRORS_MAX,
    ROW_BYTES_MAX,
    ROW_LINES_MAX,
    SKU_CHARS_MAX,
    TITLE_CHARS_MAX,
    WAITING_BYTES,
    WAITING_ROWS,
)
from ropewalk.systems.commerce.catalogue.messages import (
    DECIMALS,
    SHARED_SKU,
    UNTRACKED,
    Picture,
    ProductRows,
    Unfit,
    VariantRow,
    cells_of,
    encoded,
)
from ropewalk.systems.commerce.catalogue.state import OPTION_VALUES, is_on_sale, options_of, variant_id
from ropewalk.systems.commerce.currencies import USUAL_DECIMALS
from ropewalk.text import CsvRow

TRACKER: Final = "shopify"
"""The inventory tracker of a variant whose stock is counted."""

_HANDLE: Final = re.compile(r"[^\s/?#%\\]{1,255}")
_NO_HANDLE: Final = re.compile(r"[\W_]+")
_STATUSES: Final = ("active", "draft", "archived", "unlisted")
_SHOWN_MAX: Final = 60
"""Maximum number of characters of a cell that an error message quotes."""

_ONLY_VARIANTS: Final = ("price", "barcode", "option1_value", "option2_value", "option3_value")
"""The columns whose values indicate that a row has a variant, and not just a picture."""

_CODES: Final = frozenset({"handle", "sku", "barcode", "quantity", *OPTION_VALUES})
"""The columns in which an apostrophe before a number is a mark, also outside the shop's own export."""

_IMPLIED: Final = {DECIMALS: "price", UNTRACKED: "tracker", SHARED_SKU: "sku"}
"""The stored cells that a file sets or removes by another column."""

_LINE_WORK: Final = 60
"""The effort of reading a line, besides that for its bytes."""

_SAME_KEPT: Final = 4_096
_SAME_BYTES: Final = 2_000
"""The row cache's limits: `_SAME_KEPT` rows of up to `_SAME_BYTES` each.

Most variants differ in few cells, so equal remaining cells are parsed only once.
"""


class Error(msgspec.Struct, frozen=True):
    """A row that was not imported: the number of its first line, the heading of the column to change, and why."""

    line: int
    column: str
    message: str


class Batch(NamedTuple):
    """A batch of products with their variants, and the file's stock quantity for each SKU.

    `blank` are the SKUs without a quantity, whose units are 0. `flawed` are the handles of products with a bad row.
    """

    products: Sequence[ProductRows]
    units: Mapping[str, int]
    blank: Set[str] = frozenset()
    flawed: Sequence[str] = ()


_Row = tuple[int, Sequence[str], int, str]
"""A CSV row: its first line's number, its cells, its size in bytes, and its product's handle."""


class _Product:
    """The data of one product, accumulated from its CSV rows."""

    __slots__ = ("adds", "cells", "handle", "pictures", "size", "title", "variants")

    def __init__(self, handle: str, title: str, *, adds: bool) -> None:
        self.handle = handle
        self.title = title
        self.adds = adds
        self.size = 0
        self.cells: dict[str, str] = {}
        self.pictures: list[Picture] = []
        self.variants: list[VariantRow] = []

    def rows(self) -> ProductRows:
        """Return the product as the `ProductRows` of a `PutProducts` command."""
        cells = encoded(self.cells)
        return ProductRows(self.handle, self.title, cells, self.pictures, self.variants, self.adds)


class Reading:
    """The reader of one file, whose prices have `decimals` places. Raises Problem (400) if it is not a product CSV.

    `names` are its columns. `still_counted` counts the rows whose blank tracker was overruled by their quantity.
    `flawed` are the handles of the products with a bad row so far. `ignored` has the cells that have no effect.

    `shared` are the SKUs that several variants have. Each of those gets an id, as if it had no SKU. A repeat shows
    only at its second row, so read the file again with the `shared` of the first reading.
    """

    def __init__(self, lines: Iterator[str], decimals: int = USUAL_DECIMALS, shared: Iterable[str] = ()) -> None:
        self.shared = dict.fromkeys(shared)
        self.errors: list[Error] = []
        self.unlisted = self.still_counted = 0
        self._table = table_of(lines, kind="product CSV", needs="Price")
        self._work = 0
        columns = _columns(self._table.header)
        self.ignored = IgnoredCells(self._table.header)
        implied = [name for name, column in _IMPLIED.items() if column in columns]
        self.names: Sequence[str] = [*columns, *implied]
        thousands = thousands_of(self._table)
        self._minor_of = lru_cache(_SAME_KEPT)(partial(cents_of, decimals=decimals, thousands=thousands))
        self._units_of = lru_cache(_SAME_KEPT)(partial(units_of, thousands=thousands))
        self._example = price_text(35 * 10**decimals, decimals)
        self._is_own_export = {"variant_title", "tracker"} <= columns.keys()
        self._at = {name: index for name, (index, _) in columns.items()}
        self._marked = [index for name, index in self._at.items() if self._is_own_export or name in _CODES]
        self._handle, self._title = self._place("handle"), self._place("title")
        self._pick_own = itemgetter(*map(self._place, ("sku", "price", "quantity", "barcode")))
        self._picture, self._alt = self._place("picture"), self._place("picture_alt")
        self._tracker = self._place("tracker")
        self._of_product = _Cells(
            columns, About.PRODUCT, besides=("handle", "title"), checks=_PRODUCT_CHECKS, always={}
        )
        price = partial(price_of, decimals=decimals, thousands=thousands)
        self._of_variant = _Cells(
            columns,
            About.VARIANT,
            besides=("sku", "barcode", "price", "quantity"),
            checks={"compare_at_price": price, "cost": price, **_VARIANT_CHECKS},
            always={DECIMALS: str(decimals)} if decimals != USUAL_DECIMALS and "price" in columns else {},
        )
        self._products: list[_Product] = []
        self._units: dict[str, int] = {}
        self._blank: set[str] = set()
        self._bad: dict[str, None] = {}
        self.flawed: set[str] = set()
        self._gift_cards: set[str] = set()
        self._option_lines: dict[str, int] = {}
        self._before = ""
        self._begun: dict[str, _Product] = {}
        self._begun_bytes = 0
        self._seen: dict[str, int] = {}
        self._lines: dict[str, int] = {}

    def _place(self, name: str) -> int:
        """Return a column's index in a row. A missing column maps to the blank cell appended to each row."""
        return self._at.get(name, len(self._table.header))

    def batches(self) -> Iterator[Batch]:
        """Yield all products in batches. A batch may be empty, to let the caller yield to other tasks."""
        rows = size = work = 0
        is_full = False
        for row in self._rows():
            if is_full and not self._completes_product(row, rows, size):
                yield self._batch()
                rows, size, work = 0, 0, self._work
            if row is not None:
                self._add(row)
                size += row[2]
            rows += 1
            is_full = rows >= BATCH_ROWS or size >= BATCH_BYTES or self._work - work >= BATCH_BYTES
            if is_full and row is None:
                yield self._batch()
                rows, size, work, is_full = 0, 0, self._work, False
        yield self._batch()
        yield from self._withdrawals()

    def _completes_product(self, row: _Row | None, rows: int, size: int) -> bool:
        """Return True if a full batch should still take this row, so that its last product is not split."""
        if row is None or not self._products or self._products[-1].handle != row[3]:
            return False
        return rows < 2 * BATCH_ROWS and size + row[2] <= BATCH_BYTES + ROW_BYTES_MAX // 2

    def refuse(self, unfit: Unfit) -> None:
        """Record an error for a product or variant that the catalogue refused."""
        self._note(self._lines[unfit.sku] if unfit.sku else self._seen[unfit.handle], unfit.column, unfit.message)

    def _note(self, line: int, name: str, message: str) -> None:
        if len(self.errors) == ERRORS_MAX:
            self.unlisted += 1
            return
        index = self._at.get(name)
        self.errors.append(Error(line, name if index is None else self._table.header[index], message))

    def _rows(self) -> Iterator[_Row | None]:
        """Yield rows in processing order, and None for each row that is invalid or deferred."""
        names_size = sum(map(len, self.names))
        waiting: list[_Row] = []
        waiting_bytes = 0
        for given in self._table.rows(lines_max=ROW_LINES_MAX):
            text = given.text
            size = len(text) if text.isascii() else len(text.encode())
            self._work += size + _LINE_WORK * (text.count("\n") or 1)
            row_size = size + names_size
            row = self._row(given, row_size)
            if row is None or row[1][self._title] or row[3] in self._seen or "title" not in self._at:
                yield row
                continue
            yield None
            waiting.append(row)
            waiting_bytes += row_size
            if len(waiting) == WAITING_ROWS or waiting_bytes >= WAITING_BYTES:
                yield from sorted(waiting, key=itemgetter(3))
                waiting, waiting_bytes = [], 0
        yield from sorted(waiting, key=itemgetter(3))

    def _row(self, given: CsvRow, size: int) -> _Row | None:
        """Return a row with a blank cell appended, or None if it is blank or can't be imported."""
        line, texts = given.line, given.cells
        if given.problem:
            self._note(line, "", given.problem)
            self._flaw(unmarked(texts[self._handle]) if self._handle < len(texts) and "handle" in self._at else "")
            return None
        if not texts:
            return None
        for index in self._marked if "'" in given.text else ():
            texts[index] = unmarked(texts[index])
        texts.append("")
        handle = texts[self._handle]
        if not handle or handle != self._before:
            handle = self._before = self._handle_of(line, texts)
            if not handle:
                return None
        if size > ROW_BYTES_MAX:
            self._note(line, "", f"The row has more than {ROW_BYTES_MAX} bytes. Shorten its texts.")
            self._flaw(handle)
            return None
        return line, texts, size, handle

    def _handle_of(self, line: int, texts: Sequence[str]) -> str:
        """Return the product handle of a row, or record an error and return an empty string."""
        handle = texts[self._handle]
        if handle:
            if _HANDLE.fullmatch(handle):
                return handle
            self._note(line, "handle", f"Invalid handle {quoted(handle)}. Use letters, digits and dashes.")
            return ""
        # As Shopify does.
        handle = _NO_HANDLE.sub("-", texts[self._title].casefold()).strip("-")[:SKU_CHARS_MAX]
        if not handle:
            name = "handle" if "handle" in self._at else "title"
            self._note(line, name, "This cell is blank. Say which product the row is for.")
        return handle

    def _add(self, row: _Row) -> None:
        """Add a row to the batch. A bad row's picture and valid product fields still count."""
        line, texts, size, handle = row
        products = self._products
        if not products or products[-1].handle != handle:
            begun = self._begun.pop(handle, None)
            if begun is None:
                begun = self._begin(line, texts, handle)
            else:
                self._begun_bytes -= begun.size
            products.append(begun)
        product = products[-1]
        product.size += size
        self.ignored.search(line, texts)
        if texts[self._picture]:
            product.pictures.append(Picture(texts[self._picture], texts[self._alt]))
        try:
            if found := self._of_product.found(texts):
                product.cells = {**found[0], **product.cells}
                if found[1] is not None:
                    raise found[1]
                if not is_false(found[0].get("gift_card", "FALSE")) and is_on_sale(product.cells):
                    self._gift_cards.add(handle)
            if handle in self._gift_cards:
                raise _BadColumn(
                    "gift_card", "The shop issues no codes, so it can't sell a gift card. Remove this row."
                )
            variant = self._variant(line, texts, size, handle)
        except _BadColumn as error:
            self._flaw(handle)
            self._note(line, error.name, str(error))
            return
        if variant is not None:
            product.variants.append(variant)

    def _begin(self, line: int, texts: Sequence[str], handle: str) -> _Product:
        """Start a product from a row's handle and title."""
        adds = handle in self._seen
        self._seen.setdefault(handle, line)
        return _Product(handle, texts[self._title][:TITLE_CHARS_MAX], adds=adds)

    def _variant(self, line: int, texts: Sequence[str], size: int, handle: str) -> VariantRow | None:
        """Parse the variant in a row, or return None if it has none. Raises _BadColumn if it is invalid."""
        sku, price, quantity, barcode = self._pick_own(texts)
        if not sku and not any(texts[self._at[name]] for name in _ONLY_VARIANTS if name in self._at):
            return None
        if not price and "price" in self._at:
            raise _BadColumn("price", f"The price is blank. Write one like {self._example}.")
        if not texts[self._tracker] and quantity and self._is_own_export:
            # Earlier exports left the tracker blank although all stock was counted.
            texts = [*texts[: self._tracker], TRACKER, *texts[self._tracker + 1 :]]
            self.still_counted += 1
        name = "sku"
        try:
            if sku:
                sku = sku_of(sku)
            name = "price"
            minor = self._minor_of(price) if price else None
            name = "quantity"
            units = self._units_of(quantity) if quantity else 0
            name = "barcode"
            if barcode and not barcode.isalnum():
                barcode = barcode_of(barcode)
        except BadCell as error:
            raise _BadColumn(name, str(error)) from None
        cells, options, joined = self._of_variant.variant(texts, size)
        # Without options, only the SKU tells a product's variants apart.
        if (first := self._option_lines.setdefault(handle + (joined or f"\0{sku}"), line)) != line:
            if sku and not joined:
                raise _BadColumn("sku", f"{quoted(sku)} is in line {first} too. Give each variant its own SKU.")
            raise _same_options(first)
        if sku in self._lines:
            self.shared[sku] = None
        is_unnamed = not sku or sku in self.shared
        if is_unnamed:
            cells = encoded({**cells_of(cells), SHARED_SKU: sku}) if sku else cells
            sku = variant_id(handle, options)
            if sku in self._lines:
                raise _same_options(self._lines[sku])
        self._units[sku] = units
        self._lines[sku] = line
        if not quantity:
            self._blank.add(sku)
        return VariantRow(sku, minor, cells, barcode, is_unnamed)

    def _flaw(self, handle: str) -> None:
        """Record that a product has a bad row."""
        if handle:
            self.flawed.add(handle)
            self._bad[handle] = None

    def _batch(self) -> Batch:
        """Return the products read since the last batch, holding back those without a valid row yet."""
        products = []
        for product in self._products:
            if not product.variants and product.handle in self._bad and not product.adds:
                self._keep(product)
            else:
                products.append(product.rows())
        flawed = [handle for handle in self._bad if handle in self._seen and handle not in self._begun]
        if self.flawed:
            flawed += [each.handle for each in products if each.handle in self.flawed]
        batch = Batch(products, self._units, self._blank, list(dict.fromkeys(flawed)))
        self._products, self._units, self._blank, self._bad = [], {}, set(), {}
        return batch

    def _withdrawals(self) -> Iterator[Batch]:
        """Yield status-only updates for the products that the file takes off sale, but that have no valid row."""
        withdrawn = []
        for handle, product in self._begun.items():
            cells = {name: text for name, text in product.cells.items() if name in _PRODUCT_CHECKS}
            if not is_on_sale(cells):
                withdrawn.append(ProductRows(handle, "", encoded(cells), [], []))
        for at in range(0, len(withdrawn), BATCH_ROWS):
            some = withdrawn[at : at + BATCH_ROWS]
            yield Batch(some, {}, frozenset(), [each.handle for each in some])

    def _keep(self, product: _Product) -> None:
        """Hold back a product until it has a good row. If too many are held, drop the oldest."""
        begun = self._begun
        begun[product.handle] = product
        self._begun_bytes += product.size
        while len(begun) > WAITING_ROWS or self._begun_bytes > WAITING_BYTES:
            self._begun_bytes -= begun.pop(next(iter(begun))).size


class _BadColumn(Exception):
    """A row can't be imported because of the column `name`."""

    def __init__(self, name: str, message: str) -> None:
        super().__init__(message)
        self.name = name


def _columns(headings: Sequence[str]) -> Mapping[str, tuple[int, Column]]:
    """Return each column and its index, by name. Raises Problem (400) if the file is not a product CSV."""
    columns: dict[str, tuple[int, Column]] = {}
    for index, heading in enumerate(headings):
        if not heading:
            continue
        column = column_of(heading)
        if column.name in columns:
            other = headings[columns[column.name][0]]
            raise bad_request(f"The columns {other!r} and {heading!r} are the same. Remove one of them.")
        columns[column.name] = (index, column)
    if "price" not in columns and not INVENTORY_ONLY.isdisjoint(map(plain_heading, headings)):
        raise bad_request(
            "This is an inventory file and no product CSV. Use `ropewalk commerce stocktake`, or POST /stocktake."
        )
    if "handle" not in columns and not ("title" in columns and not columns.keys().isdisjoint(("sku", "price"))):
        there = ", ".join(map(repr, headings[:_SHOWN_MAX]))
        raise bad_request(
            f"This is no product CSV: it has the headings {there}. It needs URL handle (or Title) and Price."
        )
    if len(columns) > COLUMNS_MAX:
        raise bad_request(f"The file has {len(columns)} columns, and {COLUMNS_MAX} are allowed. Remove some.")
    return columns


class _Cells:
    """The columns of a file that describe the same entity: the product, or the variant.

    `always` are cells that every variant of the file gets.
    """

    def __init__(
        self,
        columns: Mapping[str, tuple[int, Column]],
        about: About,
        *,
        besides: Sequence[str],
        checks: Mapping[str, Callable[[str], str]],
        always: Mapping[str, str],
    ) -> None:
        places = {
            name: index for name, (index, column) in columns.items() if column.about is about and name not in besides
        }
        self._names = list(places)
        # With two more, which every row has, so that there are always several.
        self._pick = itemgetter(*places.values(), -1, -1)
        self._checks = [(name, check) for name, check in checks.items() if name in columns]
        self._always = always
        self._cached = lru_cache(_SAME_KEPT)(self._variant)

    def found(self, texts: Sequence[str]) -> tuple[dict[str, str], _BadColumn | None] | None:
        """Return a row's valid cells by column name and the first error, or None if all are blank."""
        picked = self._pick(texts)
        return self._read(picked) if any(picked) else None

    def variant(self, texts: Sequence[str], size: int) -> tuple[bytes, tuple[str, ...], str]:
        """Return a row's encoded cells, its options, and these as one text. Raises _BadColumn if a cell is invalid.

        Rows of a small `size` are cached.
        """
        picked = self._pick(texts)
        return self._cached(picked) if size <= _SAME_BYTES else self._variant(picked)

    def _variant(self, picked: Sequence[str]) -> tuple[bytes, tuple[str, ...], str]:
        cells, error = self._read(picked)
        if error is not None:
            raise error
        if "tracker" not in cells and "tracker" in self._names:
            cells[UNTRACKED] = "TRUE"
        elif cells.get("tracker") == TRACKER:
            # It is the default, which an export writes for every counted variant.
            del cells["tracker"]
        options = options_of(cells)
        return encoded({**cells, **self._always}), options, "\n".join(("", *options)) if any(options) else ""

    def _read(self, picked: Sequence[str]) -> tuple[dict[str, str], _BadColumn | None]:
        cells = dict(zip(compress(self._names, picked), filter(None, picked), strict=False))
        first = None
        for name, check in self._checks:
            if name in cells:
                try:
                    cells[name] = check(cells[name])
                except BadCell as error:
                    del cells[name]
                    first = first or _BadColumn(name, str(error))
        return cells, first


def _same_options(line: int) -> _BadColumn:
    return _BadColumn("option1_value", f"Line {line} has this product with the same options. Remove or correct one.")


def _policy_of(text: str) -> str:
    if text.casefold() != "deny" and not is_false(text) and not continues_selling(text):
        raise BadCell(f"Invalid inventory policy {quoted(text)}. Use deny or continue.")
    return text


def _status_of(text: str) -> str:
    status = text.casefold()
    if status not in _STATUSES:
        raise BadCell(f"Invalid status {quoted(text)}. Use {', '.join(_STATUSES)}.")
    return status


_PRODUCT_CHECKS: Final = {"published": truth_of, "status": _status_of}
_VARIANT_CHECKS: Final = {"when_sold_out": _policy_of, "requires_shipping": truth_of}
