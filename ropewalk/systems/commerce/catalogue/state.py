"""The stored state of the catalogue, and what identifies a variant.

Checked by: tests/systems/commerce/catalogue/test_machine.py
"""

from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import Final

import msgspec

from ropewalk.systems.commerce.catalogue import messages
from ropewalk.systems.commerce.catalogue.cells import continues_selling
from ropewalk.systems.commerce.currencies import USUAL_DECIMALS
from ropewalk.systems.commerce.stock.messages import Policy

COLUMNS_KEY: Final = "columns"
OPTION_VALUES: Final = ("option1_value", "option2_value", "option3_value")
NO_OPTION: Final = "Default Title"
"""What Shopify calls the only variant of a product without options."""

_ID_HANDLE_CHARS: Final = 200
_ID_BYTES: Final = 5


class Kept(msgspec.Struct, frozen=True, array_like=True, tag="p", gc=False):
    """A stored product. `skus` lists its variants, which are stored separately, in order."""

    title: str
    skus: list[str]
    cells: bytes
    pictures: list[messages.Picture] = []


class Sold(msgspec.Struct, frozen=True, array_like=True, tag="v", gc=False):
    """A stored variant. `product` is the handle of its product."""

    product: str
    price: int
    cells: bytes
    barcode: str = ""


class Names(msgspec.Struct, frozen=True, array_like=True, tag="n"):
    """A stored list of strings: the custom column names, or a file's checksum."""

    names: list[str]


class Retired(msgspec.Struct, frozen=True, array_like=True, tag="r", gc=False):
    """A former SKU of a variant of `product`. Orders and reservations name it, so no other variant can have it."""

    product: str


class SoldOut(msgspec.Struct, frozen=True, array_like=True, tag="o", gc=False):
    """The mark of a SKU that is sold out."""


Value = Kept | Sold | Names | Retired | SoldOut
Values = Mapping[str, Value]


def product_key(handle: str) -> str:
    """Return the key of a product in the state."""
    return f"p{handle}"


def variant_key(sku: str) -> str:
    """Return the key of a variant in the state."""
    return f"v{sku}"


def sold_out_key(sku: str) -> str:
    """Return the key of a SKU's `SoldOut` mark."""
    return f"o{sku}"


def is_on_sale(cells: Mapping[str, str]) -> bool:
    """Return True unless a product's cells mark it as a draft, archived, unpublished or held."""
    if messages.HELD in cells:
        return False
    return cells.get("status", "active") in ("active", "unlisted") and cells.get("published") != "FALSE"


def names_at(state: Values, key: str) -> Sequence[str]:
    """Return the stored list of strings with this key."""
    names = state.get(key)
    return names.names if isinstance(names, Names) else []


def option_key(value: str) -> str:
    """Normalize an option's value for comparison."""
    return "" if value == NO_OPTION else value.casefold()


def options_of(cells: Mapping[str, str], columns: Sequence[str] = OPTION_VALUES) -> tuple[str, ...]:
    """Return a variant's normalized values in these option columns."""
    return tuple([option_key(cells.get(name, "")) for name in columns])


def variant_id(handle: str, options: Sequence[str]) -> str:
    """Return the id of a variant without a SKU. It depends only on the handle and the normalized options."""
    digest = blake2b("\0".join([handle, *options]).encode(), digest_size=_ID_BYTES)
    return f"{handle[:_ID_HANDLE_CHARS]}-{digest.hexdigest()}"


def policy_in(cells: Mapping[str, str]) -> Policy:
    """Return the stock policy that a variant's cells ask for."""
    if messages.UNTRACKED in cells:
        return Policy.UNTRACKED
    return Policy.CONTINUE if continues_selling(cells.get("when_sold_out", "")) else Policy.DENY


def decimals_in(cells: Mapping[str, str]) -> int:
    """Return the decimal places of a variant's price."""
    return int(cells.get(messages.DECIMALS, USUAL_DECIMALS))
