"""The rules by which a product CSV updates the catalogue. A row's SKU selects the variant to update:

    the row's SKU                     the variant
    is in this product                that one, unless another has the row's new options
    is or was in another product      none: the row is refused
    is new, or blank                  the one with the row's options, which takes a new SKU; else a new one
    is shared with other variants     the one with the row's options, which keeps its id; else a new one

Pure:       no I/O, clock or randomness.
Promise:    no product or variant is deleted; a product with a bad row is on sale only if it was before.
Checked by: tests/systems/commerce/catalogue/test_machine.py, test_reimports.py
"""

from collections.abc import Mapping, Sequence
from typing import Final, Literal, cast

import msgspec

from ropewalk import Applied, Publish
from ropewalk.core import Refused
from ropewalk.systems.commerce.catalogue import messages
from ropewalk.systems.commerce.catalogue.cells import price_text
from ropewalk.systems.commerce.catalogue.limits import CHANGES_MAX, COLUMNS_MAX, PICTURES_MAX, VARIANTS_MAX
from ropewalk.systems.commerce.catalogue.messages import FORMER_SKUS, HELD, SHARED_SKU, cells_of, encoded
from ropewalk.systems.commerce.catalogue.state import (
    COLUMNS_KEY,
    OPTION_VALUES,
    Kept,
    Names,
    Retired,
    Sold,
    Value,
    Values,
    decimals_in,
    is_on_sale,
    names_at,
    options_of,
    policy_in,
    product_key,
    variant_key,
)
from ropewalk.systems.commerce.stock.messages import Policy

_INTERNAL: Final = (messages.DECIMALS, messages.UNTRACKED, FORMER_SKUS, HELD, SHARED_SKU, "tracker")
"""The cells that a list of changes shows only by their effect."""

_DETAIL_CHARS_MAX: Final = 200
"""The maximum length of a change's detail, so that a reply stays small whatever the file's headings are."""


class Putting:
    """The working state of one `PutProducts` command, by the rules of version 1: a variant is known by its SKU."""

    def __init__(self, state: Values, command: messages.PutProducts) -> None:
        self._state = state
        self._command = command
        self._columns = frozenset(command.columns)
        self._writes: dict[str, Value | None] = {}
        self._handles: dict[str, None] = {}
        self._skus: dict[str, None] = {}
        self._refused: list[messages.Unfit] = []

    def result(self) -> Applied[Value]:
        """Return the reply, the writes and the event."""
        if refused := self._note_columns():
            return Applied(refused)
        put = sum([self._put(rows) for rows in self._command.products])
        reply = messages.Put(put, self._refused)
        if not self._writes:
            return Applied(reply)
        changed = messages.Changed(list(self._handles), list(self._skus))
        return Applied(
            reply, self._writes, [Publish(messages.CHANGED, messages.SUBJECT, changed)] if changed.handles else []
        )

    def _note_columns(self) -> Refused | None:
        """Register the command's custom columns, or return a refusal if there would be too many."""
        others = [name for name in self._command.columns if name.startswith(messages.OTHER)]
        known = names_at(self._state, COLUMNS_KEY)
        if all(name in known for name in others):
            return None
        names = sorted({*known, *others})
        if len(names) > COLUMNS_MAX:
            detail = f"The catalogue would have {len(names)} further columns, and {COLUMNS_MAX} are allowed."
            return Refused("too_many_columns", f"{detail} Remove some from the file.")
        self._writes[COLUMNS_KEY] = Names(names)
        return None

    def _put(self, rows: messages.ProductRows) -> int:
        """Create or update a product and its variants, and return how many variants were accepted."""
        key, handle = product_key(rows.handle), rows.handle
        known = cast("Kept | None", self._get(key))
        if known is None and not rows.title:
            why = f"There is no product {handle!r} yet, and the file has no title for it. Add one."
            for sku in [each.sku for each in rows.variants] or [""]:
                self._refuse(handle, sku, "title", why)
            return 0
        skus = [] if known is None else list(known.skus)
        refused = len(self._refused)
        for variant in rows.variants:
            self._put_variant(handle, variant, skus)
        put = len(rows.variants) - (len(self._refused) - refused)
        if not skus:
            if not rows.variants:
                self._refuse(handle, "", "sku", f"{handle!r} has nothing to sell. Give it a SKU and a price.")
            return 0
        kept = self._merged(known, rows, skus)
        if kept != known:
            self._writes[key] = kept
            self._handles[handle] = None
            if known is not None:
                # A variant has its product's title and picture, and is on sale with it.
                self._skus |= dict.fromkeys(skus)
        return put

    def _put_variant(self, handle: str, row: messages.VariantRow, skus: list[str]) -> None:
        sku, price, cells, barcode = row.sku, row.price, row.cells, row.barcode
        key = variant_key(sku)
        known = cast("Sold | None", self._get(key))
        if known is None:
            if price is None:
                self._refuse(handle, sku, "price", f"{sku!r} is new and has no price. Add a column with its price.")
                return
        else:
            price = known.price if price is None else price
            cells = self._kept(known.cells, cells)
            barcode = barcode if "barcode" in self._columns else known.barcode
        if known is None or known.product != handle:
            if len(skus) >= VARIANTS_MAX:
                self._refuse(
                    handle, sku, "sku", f"{handle!r} has {len(skus)} variants already, and no more are allowed."
                )
                return
            if known is not None:
                self._take_out(sku, known.product)
            skus.append(sku)
        sold = Sold(handle, price, cells, barcode)
        if sold != known:
            self._writes[key] = sold
            self._skus[sku] = None
            self._handles[handle] = None

    def _refuse(self, handle: str, sku: str, column: str, message: str) -> None:
        self._refused.append(messages.Unfit(handle, sku, column, message))

    def _take_out(self, sku: str, handle: str) -> None:
        """Remove a variant from its former product. Removing the last variant deletes the product."""
        key = product_key(handle)
        kept = cast(Kept, self._get(key))
        skus = [each for each in kept.skus if each != sku]
        self._writes[key] = msgspec.structs.replace(kept, skus=skus) if skus else None
        self._handles[handle] = None

    def _merged(self, known: Kept | None, rows: messages.ProductRows, skus: list[str]) -> Kept:
        """Merge a file's rows into the stored product."""
        title, cells, pictures = rows.title, rows.cells, rows.pictures
        if known is not None:
            title = title or known.title
            if rows.adds:
                there = {each.url for each in known.pictures}
                pictures = [*known.pictures, *[each for each in pictures if each.url not in there]]
                cells = messages.encoded({**cells_of(known.cells), **cells_of(cells)})
            else:
                pictures = pictures if "picture" in self._columns else known.pictures
                cells = self._kept(known.cells, cells)
        if len(pictures) > PICTURES_MAX:
            why = f"{rows.handle!r} has more than {PICTURES_MAX} pictures. The others are left out."
            self._refuse(rows.handle, "", "picture", why)
            pictures = pictures[:PICTURES_MAX]
        return Kept(title, skus, cells, pictures)

    def _kept(self, known: bytes, given: bytes) -> bytes:
        """Merge the file's cells with the stored cells of columns that the file lacks."""
        if known == given:
            return given
        others = {name: text for name, text in cells_of(known).items() if name not in self._columns}
        return messages.encoded({**others, **cells_of(given)}) if others else given

    def _get(self, key: str) -> Value | None:
        return self._writes[key] if key in self._writes else self._state.get(key)


class Updating(Putting):
    """The working state of one `PutProducts` command, by the current rules."""

    def __init__(
        self, state: Values, command: messages.PutProducts, *, lists_added: bool = False, finds_shared: bool = True
    ) -> None:
        super().__init__(state, command)
        self._finds_shared = finds_shared
        self._lists_added = lists_added
        self._option_columns = [name for name in OPTION_VALUES if name in self._columns]
        self._flawed = dict.fromkeys(command.flawed)
        self._on_sale = dict.fromkeys(command.on_sale)
        self._added = self._changed = self._removed = 0
        self._changes: list[messages.Change] = []
        self._stored_as: dict[str, str] = {}
        self._policies: dict[str, Policy] = {}
        self._successors: dict[str, str] = {}
        self._stock_terms: dict[bytes, tuple[Policy, Sequence[str]] | None] = {}
        # About the product whose rows are being applied.
        self._rows = messages.ProductRows("", "", b"", [], [])
        self._is_new = False
        self._siblings: dict[tuple[str, ...], list[str]] | None = None

    def result(self) -> Applied[Value]:
        """Return the reply, the writes and the event."""
        if refused := self._note_columns():
            return Applied(refused)
        put = sum([self._put(rows) for rows in self._command.products])
        self._flawed |= {each.handle: None for each in self._refused if each.column != "picture"}
        held = [handle for handle in self._flawed if handle not in self._on_sale and self._hold(handle)]
        for handle in list(self._handles):
            self._describe_product(handle)
        reply = messages.Updated(
            put, self._refused, self._added, self._changed, self._removed, self._changes, self._stored_as,
            self._policies, self._successors, list(self._on_sale), held,
        )  # fmt: skip
        changed = messages.Changed(list(self._handles), list(self._skus))
        return Applied(
            reply, self._writes, [Publish(messages.CHANGED, messages.SUBJECT, changed)] if changed.handles else []
        )

    def _put(self, rows: messages.ProductRows) -> int:
        known = cast("Kept | None", self._get(product_key(rows.handle)))
        self._rows, self._is_new, self._siblings = rows, known is None, None
        if known is None:
            if not rows.variants and rows.handle in self._flawed:
                # Its bad rows have their errors already.
                return 0
        elif not rows.adds and is_on_sale(cells_of(known.cells)):
            self._on_sale[rows.handle] = None
        return super()._put(rows)

    def _merged(self, known: Kept | None, rows: messages.ProductRows, skus: list[str]) -> Kept:
        if known is None or rows.adds:
            return super()._merged(known, rows, skus)
        if rows.handle in self._flawed or (not rows.title and "title" in self._columns):
            # The product's own row is bad or missing, so a blank cell does not ask to remove anything.
            return super()._merged(known, msgspec.structs.replace(rows, adds=True), skus)
        kept = super()._merged(known, rows, skus)
        if rows.title and HELD.encode() in kept.cells:
            cells = {name: text for name, text in cells_of(kept.cells).items() if name != HELD}
            return msgspec.structs.replace(kept, cells=encoded(cells))
        return kept

    def _hold(self, handle: str) -> bool:
        """Take a product off sale because it has a bad CSV row. Return False if it does not exist."""
        kept = cast("Kept | None", self._get(product_key(handle)))
        if kept is None:
            return False
        cells = cells_of(kept.cells)
        if HELD not in cells:
            held = msgspec.structs.replace(kept, cells=encoded({**cells, HELD: "TRUE"}))
            self._writes[product_key(handle)] = held
            self._handles[handle] = None
            self._skus |= dict.fromkeys(kept.skus)
        return True

    def _put_variant(self, handle: str, row: messages.VariantRow, skus: list[str]) -> None:
        sku = row.sku
        key = variant_key(sku)
        named = self._writes.get(key) or self._state.get(key)
        if named is not None or not self._is_new:
            try:
                stored = self._identify(row, cast("Sold | Retired | None", named), skus)
            except _Conflict as conflict:
                stored = self._sharing(row, skus) if self._finds_shared else ""
                if not stored:
                    self._refuse(handle, sku, conflict.column, str(conflict))
                    return
                cells = encoded({**cells_of(row.cells), SHARED_SKU: sku})
                row = msgspec.structs.replace(row, cells=cells, is_unnamed=True)
            if stored:
                self._update(stored, row, skus)
                return
        if row.price is None:
            self._refuse(handle, sku, "price", f"{sku!r} is new and has no price. Add a column with its price.")
        elif len(skus) >= VARIANTS_MAX:
            self._refuse(handle, sku, "sku", f"{handle!r} has {len(skus)} variants already, and no more are allowed.")
        else:
            skus.append(sku)
            self._writes[key] = Sold(handle, row.price, row.cells, row.barcode)
            self._skus[sku] = None
            self._added += 1
            if self._stock_terms.get(row.cells, True):
                self._note_stock(sku, row.cells)
            if self._lists_added:
                self._note("add", handle, sku, "variant")

    def _identify(self, row: messages.VariantRow, named: Sold | Retired | None, skus: list[str]) -> str:
        """Return the stored SKU of a row's variant, or an empty string if it is new. Raises _Conflict.

        `named` is the value that is stored under the row's SKU.
        """
        handle = self._rows.handle
        if named is not None and named.product != handle:
            verb = "belongs" if isinstance(named, Sold) else "belonged"
            raise _Conflict("sku", f"The SKU {row.sku!r} {verb} to the product {named.product!r}. Use another.")
        if isinstance(named, Sold) and named.cells == row.cells:
            return row.sku
        options = options_of(cells_of(row.cells), self._option_columns)
        if isinstance(named, Sold) and options == options_of(cells_of(named.cells), self._option_columns):
            return row.sku
        matches = self._unclaimed(skus).get(options, [])
        if isinstance(named, Sold):
            if matches and any(options):
                why = f"The SKU {row.sku!r} is another variant's, and these options belong to {matches[0]!r}."
                raise _Conflict("sku", f"{why} Correct the SKU or the options.")
            return row.sku
        stored = self._match(row, matches, options, skus)
        if named is not None and not (stored and (row.is_unnamed or row.sku in self._former_skus(stored))):
            raise _Conflict("sku", f"The SKU {row.sku!r} belonged to another variant of {handle!r}. Use another.")
        if stored in matches:
            matches.remove(stored)
        return stored

    def _sharing(self, row: messages.VariantRow, skus: list[str]) -> str:
        """Return the id of the variant with a row's options that has shared its SKU so far, or an empty string."""
        matches = self._unclaimed(skus).get(options_of(cells_of(row.cells), self._option_columns), [])
        sharing = [each for each in matches if self._cells_of(each).get(SHARED_SKU) == row.sku]
        return sharing[0] if len(sharing) == 1 else ""

    def _match(self, row: messages.VariantRow, matches: list[str], options: Sequence[str], skus: list[str]) -> str:
        """Choose the variant of a row whose SKU is new or blank, among the `matches` with its options."""
        if f"'{row.sku}" in matches:
            # Version 1 kept some text marks.
            return f"'{row.sku}"
        # Some files tell variants apart by SKU alone. A further row of theirs is a further variant.
        is_only = len(skus) == len(self._rows.variants) == 1 and not self._rows.adds
        if len(matches) == 1 and (any(options) or is_only):
            return matches[0]
        if matches and (row.is_unnamed or any(any(options_of(self._cells_of(sku))) for sku in matches)):
            why = f"This row may be a new variant of {self._rows.handle!r}, or {matches[0]!r}."
            raise _Conflict("option1_value", f"{why} Give it all its option values, or the SKU that it has.")
        return ""

    def _unclaimed(self, skus: list[str]) -> Mapping[tuple[str, ...], list[str]]:
        """Return the SKUs of a product's variants that no CSV row names, grouped by their option values."""
        if self._siblings is None:
            self._siblings = {}
            claimed = {row.sku for row in self._rows.variants}
            for sku in skus:
                if sku not in claimed:
                    self._siblings.setdefault(options_of(self._cells_of(sku), self._option_columns), []).append(sku)
        return self._siblings

    def _cells_of(self, sku: str) -> dict[str, str]:
        return cells_of(cast(Sold, self._get(variant_key(sku))).cells)

    def _former_skus(self, sku: str) -> list[str]:
        return self._cells_of(sku).get(FORMER_SKUS, "").splitlines()

    def _update(self, stored: str, row: messages.VariantRow, skus: list[str]) -> None:
        """Apply a row to the variant that is stored under the SKU `stored`."""
        known = cast(Sold, self._get(variant_key(stored)))
        handle, sku = known.product, stored if row.is_unnamed else row.sku
        cells = self._kept(known.cells, row.cells)
        if sku != stored:
            former = [each for each in (*self._former_skus(stored), stored) if each != sku]
            cells = encoded({**cells_of(cells), FORMER_SKUS: "\n".join(former)})
            skus[skus.index(stored)] = sku
            self._writes[variant_key(stored)] = Retired(handle)
            self._skus[stored] = None
        elif sku != row.sku:
            self._stored_as[row.sku] = sku
        price = known.price if row.price is None else row.price
        sold = Sold(handle, price, cells, row.barcode if "barcode" in self._columns else known.barcode)
        self._note_stock(sku, cells)
        if sold != known:
            self._writes[variant_key(sku)] = sold
            self._skus[sku] = self._handles[handle] = None
            before, after = _variant_fields(stored, known), _variant_fields(sku, sold)
            self._changed += before != after
            self._describe(handle, sku, before, after)

    def _note_stock(self, sku: str, kept: bytes) -> None:
        """Note a variant's policy and former SKUs, even if unchanged: an import may have been interrupted."""
        if kept not in self._stock_terms:
            cells = cells_of(kept)
            policy, former = policy_in(cells), cells.get(FORMER_SKUS, "").splitlines()
            self._stock_terms[kept] = (policy, former) if former or policy is not Policy.DENY else None
        if terms := self._stock_terms[kept]:
            if terms[0] is not Policy.DENY:
                self._policies[sku] = terms[0]
            self._successors |= dict.fromkeys(terms[1], sku)

    def _describe_product(self, handle: str) -> None:
        key = product_key(handle)
        before = cast("Kept | None", self._state.get(key))
        if before is None:
            return
        after = cast(Kept, self._get(key))
        self._describe(handle, "", _product_fields(before), _product_fields(after))
        urls = {each.url for each in after.pictures}
        if gone := [each.url for each in before.pictures if each.url not in urls]:
            self._removed += len(gone)
            self._note("remove", handle, "", f"pictures: {', '.join(gone)}")
        elif after.pictures != before.pictures:
            self._note("change", handle, "", "pictures")

    def _describe(self, handle: str, sku: str, before: Mapping[str, str], after: Mapping[str, str]) -> None:
        """Add a product's or variant's changed and removed fields to the import's list of changes."""
        if gone := [name for name in before if name not in after]:
            self._removed += len(gone)
            self._note("remove", handle, sku, ", ".join(gone))
        changed = [
            f"{name}: {before.get(name, 'blank')} to {text}" if name != "description" else name
            for name, text in after.items()
            if before.get(name) != text
        ]
        if changed:
            self._note("change", handle, sku, ", ".join(changed))

    def _note(self, action: Literal["add", "change", "remove"], handle: str, sku: str, detail: str) -> None:
        if len(self._changes) < CHANGES_MAX:
            short = detail if len(detail) <= _DETAIL_CHARS_MAX else f"{detail[:_DETAIL_CHARS_MAX]}…"
            self._changes.append(messages.Change(action, handle, sku, short))


class _Conflict(Exception):
    """A row contradicts the catalogue in `column`."""

    def __init__(self, column: str, message: str) -> None:
        super().__init__(message)
        self.column = column


def _variant_fields(sku: str, sold: Sold) -> Mapping[str, str]:
    cells = cells_of(sold.cells)
    own = {"sku": sku, "price": price_text(sold.price, decimals_in(cells)), "stock policy": policy_in(cells).value}
    return {**_visible(cells), **own, **({"barcode": sold.barcode} if sold.barcode else {})}


def _product_fields(kept: Kept) -> Mapping[str, str]:
    cells = cells_of(kept.cells)
    return {**_visible(cells), "title": kept.title, "on sale": "yes" if is_on_sale(cells) else "no"}


def _visible(cells: Mapping[str, str]) -> Mapping[str, str]:
    return {name.removeprefix(messages.OTHER): text for name, text in cells.items() if name not in _INTERNAL}
