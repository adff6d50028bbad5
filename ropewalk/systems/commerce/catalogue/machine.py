"""The catalogue's machine: products by handle, and variants by SKU.

An import changes only the fields that the file has. Rows that match the stored data write and publish nothing, so
re-importing yesterday's export invalidates no cache.

Pure:       no I/O, clock or randomness.
Promise:    a SKU belongs to one product; each event names every handle and SKU that its command has changed.
Checked by: tests/systems/commerce/catalogue/test_machine.py
"""

from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Final, cast

import msgspec

from ropewalk import Applied, Entry, Publish
from ropewalk.core import Refused, keys_after
from ropewalk.errors import invariant
from ropewalk.systems.commerce.catalogue import messages
from ropewalk.systems.commerce.catalogue.cells import is_false
from ropewalk.systems.commerce.catalogue.limits import PAGE_BYTES_MAX, PRICE_MAX, SEEN_MAX, TITLE_CHARS_MAX
from ropewalk.systems.commerce.catalogue.messages import cells_of
from ropewalk.systems.commerce.catalogue.state import (
    COLUMNS_KEY,
    NO_OPTION,
    Kept,
    Names,
    Retired,
    Sold,
    SoldOut,
    Value,
    Values,
    decimals_in,
    is_on_sale,
    names_at,
    option_key,
    options_of,
    product_key,
    sold_out_key,
    variant_key,
)
from ropewalk.systems.commerce.catalogue.updates import Putting, Updating
from ropewalk.systems.commerce.currencies import USUAL_DECIMALS

_OPTIONS: Final = ("option1", "option2", "option3")
_FILE: Final = "file"
_UNKNOWN_SKU_ADVICE: Final = "Import its product first. If variants share it, give their handle and options too."


def apply(state: Values, entry: Entry[messages.Command]) -> Applied[Value]:
    """Apply one command."""
    match entry.command:
        case messages.PutProducts() as command:
            if entry.version < messages.HAS_VARIANT_IDS:
                return Putting(state, command).result()
            return Updating(state, command, finds_shared=entry.version >= messages.FINDS_SHARED_SKUS).result()
        case messages.PatchVariant() as command:
            return _patch(state, command, entry.version)
        case messages.SetAvailability(skus):
            return _set_availability(state, skus)
        case messages.NoteFile(checksum):
            return Applied(messages.Noted(), {_FILE: Names([checksum])})


def answer(state: Values, query: messages.Query) -> object:
    """Run one query. Return None if the product or variant is not on sale."""
    match query:
        case messages.GetProduct(handle):
            kept = state.get(product_key(handle))
            cells = cells_of(kept.cells) if isinstance(kept, Kept) else {}
            return _product(state, handle, kept, cells) if isinstance(kept, Kept) and is_on_sale(cells) else None
        case messages.GetVariant(sku):
            return _on_sale(state, sku)
        case messages.GetVariants(skus):
            return [variant for sku in skus if (variant := _on_sale(state, sku)) is not None]
        case messages.GetTaxCodes(skus):
            return _tax_codes(state, skus)
        case messages.FindProducts() as find:
            return _find(state, find)
        case messages.SaveProducts(after, limit):
            return _save(state, after, limit)
        case messages.GetSoldOut(skus):
            return [sku for sku in skus if sold_out_key(sku) in state]
        case messages.GetColumns():
            return names_at(state, COLUMNS_KEY)
        case messages.GetFile():
            return names_at(state, _FILE)
        case messages.PreviewProducts(command):
            return Updating(state, command, lists_added=True).result().reply
        case messages.Identify(references):
            options: dict[str, Mapping[str, Sequence[str]]] = {}
            return [_identify(state, each, options) for each in references]
        case messages.GetOwners(skus):
            stored = {sku: state.get(variant_key(sku)) for sku in skus}
            return {sku: each.product for sku, each in stored.items() if isinstance(each, Sold | Retired)}
        case messages.GetMispriced(decimals):
            return sum(_decimals(each) != decimals for each in state.values() if isinstance(each, Sold))


def check(state: Values) -> None:
    """Raise Bug unless products and their variants refer to each other consistently."""
    variants = 0
    for key, kept in state.items():
        if isinstance(kept, Kept):
            variants += len(kept.skus)
            for sku in kept.skus:
                sold = state.get(variant_key(sku))
                belongs = isinstance(sold, Sold) and product_key(sold.product) == key
                invariant(belongs, "a product's variants belong to it", sku=sku, product=key)
    sold_in_all = sum(isinstance(each, Sold) for each in state.values())
    invariant(variants == sold_in_all, "each variant is in one product", named=variants, known=sold_in_all)


def _patch(state: Values, command: messages.PatchVariant, version: int) -> Applied[Value]:
    sku, price, title = command.sku, command.price, command.title
    sold = state.get(variant_key(sku))
    if not isinstance(sold, Sold):
        return Applied(Refused("unknown_sku", f"There is no variant {sku!r}."))
    if price is None and title is None:
        return Applied(Refused("no_change", "Give the new price, or the new title."))
    if price is not None and not 0 <= price <= PRICE_MAX:
        unit = "cents" if decimals_in(cells_of(sold.cells)) == USUAL_DECIMALS else "minor units"
        return Applied(Refused("bad_price", f"Invalid price {price}. Use {unit}, 0 to {PRICE_MAX}."))
    cells = sold.cells
    if title is not None:
        title = title.strip()
        if not 1 <= len(title) <= TITLE_CHARS_MAX:
            return Applied(Refused("bad_title", f"A title has 1 to {TITLE_CHARS_MAX} characters, not {len(title)}."))
        cells = messages.encoded({**cells_of(cells), "variant_title": title})
    kept = _kept(state, sold.product)
    patched = Sold(sold.product, sold.price if price is None else price, cells, sold.barcode)
    variant = _variant(state, sku, patched, kept, cells_of(kept.cells))
    if version < messages.HAS_AVAILABILITY:
        variant = msgspec.structs.replace(variant, available=None)
    if version < messages.HAS_VARIANT_IDS:
        variant = msgspec.structs.replace(variant, requires_shipping=True)
    reply = messages.Patched(variant)
    if patched == sold:
        return Applied(reply)
    changed = messages.Changed([sold.product], [sku])
    return Applied(reply, {variant_key(sku): patched}, [Publish(messages.CHANGED, messages.SUBJECT, changed)])


def _set_availability(state: Values, skus: Mapping[str, bool]) -> Applied[Value]:
    writes: dict[str, Value | None] = {sold_out_key(sku): None if skus[sku] else SoldOut() for sku in skus}
    handles = {sold.product for sku in skus if isinstance(sold := state.get(variant_key(sku)), Sold)}
    changed = messages.Changed(sorted(handles), list(skus))
    return Applied(messages.Noted(), writes, [Publish(messages.CHANGED, messages.SUBJECT, changed)])


def _on_sale(state: Values, sku: str) -> messages.Variant | None:
    sold = state.get(variant_key(sku))
    if not isinstance(sold, Sold):
        return None
    kept = _kept(state, sold.product)
    about = cells_of(kept.cells)
    return _variant(state, sku, sold, kept, about) if is_on_sale(about) else None


def _tax_codes(state: Values, skus: Sequence[str]) -> dict[str, str]:
    codes = {}
    for sku in skus:
        sold = state.get(variant_key(sku))
        cells = cells_of(sold.cells) if isinstance(sold, Sold) else {}
        if not is_false(cells.get("charge_tax", "")):
            codes[sku] = cells.get("tax_code", "")
    return codes


def _product(state: Values, handle: str, kept: Kept, about: Mapping[str, str]) -> messages.Product:
    tags = [tag for each in about.get("tags", "").split(",") if (tag := each.strip())]
    variants = variants_of(state, kept, about)
    description, vendor, kind = [about.get(name, "") for name in ("description", "vendor", "type")]
    available = any(each.available for each in variants)
    return messages.Product(handle, kept.title, variants, description, vendor, kind, tags, kept.pictures, available)


def variants_of(state: Values, kept: Kept, cells: Mapping[str, str]) -> list[messages.Variant]:
    """Return a product's variants, whether it is on sale or not. `cells` are its decoded cells."""
    return [_variant(state, sku, _sold(state, sku), kept, cells) for sku in kept.skus]


def _variant(state: Values, sku: str, sold: Sold, kept: Kept, about: Mapping[str, str]) -> messages.Variant:
    """Build a variant's response. `about` has its product's cells."""
    cells = cells_of(sold.cells)
    options = {
        about.get(f"{option}_name") or option: value
        for option in _OPTIONS
        if (value := cells.get(f"{option}_value", "")) not in ("", NO_OPTION)
    }
    title = cells.get("variant_title") or " - ".join(
        [kept.title, *([" / ".join(options.values())] if options else [])]
    )
    # The compare-at price may have been imported for other decimal places than the price.
    whole, _, part = cells.get("compare_at_price", "").partition(".")
    decimals = decimals_in(cells)
    return messages.Variant(
        sku, title, sold.price, sold.product, options,
        compare_at_price=int(whole + part[:decimals].ljust(decimals, "0")) if whole else None,
        barcode=sold.barcode,
        image=cells.get("variant_image") or (kept.pictures[0].url if kept.pictures else ""),
        requires_shipping=not is_false(cells.get("requires_shipping", "")),
        decimals=decimals,
        available=sold_out_key(sku) not in state,
    )  # fmt: skip


def _decimals(sold: Sold) -> int:
    """Return the decimal places of a variant's price, without decoding cells that can't have any."""
    return decimals_in(cells_of(sold.cells) if messages.DECIMALS.encode() in sold.cells else {})


def _identify(
    state: Values, reference: messages.Reference, options: dict[str, Mapping[str, Sequence[str]]]
) -> tuple[str, str]:
    """Resolve an inventory file's variant reference to (SKU, "") or ("", reason). `options` is a cache."""
    handle, sku = reference.handle, reference.sku
    if not handle:
        is_known = isinstance(state.get(variant_key(sku)), Sold)
        return (sku, "") if is_known else ("", f"There is no SKU {sku!r}. {_UNKNOWN_SKU_ADVICE}")
    kept = state.get(product_key(handle))
    if not isinstance(kept, Kept):
        return "", f"There is no product {handle!r}. Import it first."
    if handle not in options:
        options[handle] = {each: options_of(cells_of(_sold(state, each).cells)) for each in kept.skus}
    wanted = [(at, option_key(value)) for at, value in enumerate(reference.options) if value is not None]
    if sku in options[handle] and not any(value for _, value in wanted):
        return sku, ""
    matches = [each for each, values in options[handle].items() if all(values[at] == value for at, value in wanted)]
    if sku:
        matches = [
            each for each in matches if sku in (each, cells_of(_sold(state, each).cells).get(messages.SHARED_SKU))
        ]
    if len(matches) == 1:
        return matches[0], ""
    if matches:
        return "", f"{len(matches)} variants of {handle!r} fit this row. Give its SKU, or all its option values."
    named = f"the SKU {sku!r} and " if sku else ""
    return "", f"{handle!r} has no variant with {named}these options. Correct the row, or import the product again."


def _sold(state: Values, sku: str) -> Sold:
    return cast(Sold, state[variant_key(sku)])


def _kept(state: Values, handle: str) -> Kept:
    return cast(Kept, state[product_key(handle)])


def _find(state: Values, find: messages.FindProducts) -> messages.Found:
    """Search at most the next `SEEN_MAX` products. The caller continues if the page is not full."""
    words = find.query.casefold().split()
    products: list[messages.Product] = []
    size = 0
    handles = _handles(state, find.after, SEEN_MAX)
    for handle in handles:
        kept = _kept(state, handle)
        cells = cells_of(kept.cells)
        if not is_on_sale(cells) or cells.get("status") == "unlisted" or not _has(kept, handle, cells, words):
            continue
        products.append(_product(state, handle, kept, cells))
        size += len(kept.cells) + sum([len(_sold(state, sku).cells) for sku in kept.skus])
        if len(products) >= find.limit or size >= PAGE_BYTES_MAX:
            return messages.Found(products, handle, is_full=True)
    return messages.Found(products, handles[-1] if len(handles) == SEEN_MAX else None)


def _has(kept: Kept, handle: str, cells: Mapping[str, str], words: Sequence[str]) -> bool:
    """Return True if every word occurs in the product's title, handle, vendor, type, tags or SKUs."""
    if not words:
        return True
    texts = (kept.title, handle, cells.get("vendor", ""), cells.get("type", ""), cells.get("tags", ""))
    text = "\n".join([*texts, *kept.skus]).casefold()
    return all(word in text for word in words)


def _save(state: Values, after: str, limit: int) -> messages.Saved:
    saved: list[messages.ProductRows] = []
    size = 0
    for handle in _handles(state, after, limit):
        kept = _kept(state, handle)
        variants = [
            messages.VariantRow(sku, sold.price, sold.cells, sold.barcode)
            for sku in kept.skus
            for sold in [_sold(state, sku)]
        ]
        saved.append(messages.ProductRows(handle, kept.title, kept.cells, kept.pictures, variants))
        size += len(kept.cells) + sum([len(variant.cells) for variant in variants])
        if len(saved) >= limit or size >= PAGE_BYTES_MAX:
            return messages.Saved(saved, handle)
    return messages.Saved(saved, None)


def _handles(state: Values, after: str, limit: int) -> Sequence[str]:
    """Return up to `limit` product handles after `after`."""
    keys = keys_after(state, product_key(after), limit=limit)
    return [key[1:] for key in islice(keys, limit) if key.startswith("p")]
