"""The catalogue's commands, queries and replies.

    PatchVariant("roses", price=3500)           a variant costs 35.00 from now on
    GetVariant("roses")                         its title and its price
    PutProducts(...)                            rows of a file, grouped by product

Every change publishes one event of kind `CHANGED` about `SUBJECT`, with the handles and SKUs that changed.

Checked by: tests/systems/commerce/catalogue/test_machine.py
"""

from collections.abc import Mapping, Sequence
from typing import Final, Literal

import msgspec

from ropewalk.core import ROWS_DEFAULT, Refused, encode_value
from ropewalk.systems.commerce.currencies import USUAL_DECIMALS
from ropewalk.systems.commerce.stock.messages import Policy

RULES: Final = 4
"""The machine's version.

Version 2 identifies a variant by its handle and options, and takes no SKU from another. Version 3 has availability.
Version 4 finds a variant with a shared SKU in a file that has that SKU only once.
"""

HAS_VARIANT_IDS: Final = 2
HAS_AVAILABILITY: Final = 3
FINDS_SHARED_SKUS: Final = 4

CHANGED: Final = "changed"
SUBJECT: Final = "products"

OTHER: Final = ":"
"""The prefix of a custom column's name, which separates it from the catalogue's own columns."""

# Cells that no column of a file has.

DECIMALS: Final = "decimals"
"""The cell with the decimal places of a variant's price, unless they are two."""

UNTRACKED: Final = "untracked"
"""The cell that marks a variant whose file had a blank inventory tracker."""

FORMER_SKUS: Final = "former_skus"
"""The cell with a variant's earlier SKUs, one a line."""

SHARED_SKU: Final = "shared_sku"
"""The cell with the SKU that a variant's file gave to others too. Such a variant has an id, as one without a SKU."""

HELD: Final = "held"
"""The cell that keeps a product off sale because its file had a bad row."""


_CELLS: Final = msgspec.msgpack.Decoder(dict[str, str])


class Changed(msgspec.Struct, frozen=True):
    """The data of a catalogue event: the product handles and variant SKUs added, changed or removed."""

    handles: list[str]
    skus: list[str]


class Picture(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A picture's URL and alt text."""

    url: str
    alt: str = ""


class VariantRow(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A variant as given in a file.

    `price` is None if the file has no prices. `cells` are its other non-blank cells, by column: see `cells_of`.
    With `is_unnamed` the file has no SKU of its own for it, and `sku` is the id that a new variant gets.
    """

    sku: str
    price: int | None
    cells: bytes = b""
    barcode: str = ""
    is_unnamed: bool = False


class ProductRows(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A product as given in a file.

    An empty title keeps the stored one. `adds` is True if earlier rows of the file had this product too.
    """

    handle: str
    title: str
    cells: bytes
    pictures: list[Picture]
    variants: list[VariantRow]
    adds: bool = False


def encoded(cells: Mapping[str, str]) -> bytes:
    """Encode cells by column name, sorted so that equal cells have equal bytes.

    They are sent and stored in this form. Most are only decoded for exports.
    """
    return encode_value(cells) if cells else b""


def cells_of(kept: bytes) -> dict[str, str]:
    """Decode the cells that `encoded` produced."""
    return _CELLS.decode(kept) if kept else {}


class PutProducts(msgspec.Struct, frozen=True, tag=True):
    """Create and update products. `columns` are those in the file: values in other columns stay unchanged.

    `flawed` are the handles of products with a bad row. Of the products that earlier commands of the same import had,
    `on_sale` are those that were on sale before it.
    """

    columns: Sequence[str]
    products: Sequence[ProductRows]
    flawed: Sequence[str] = ()
    on_sale: Sequence[str] = ()


class PreviewProducts(msgspec.Struct, frozen=True, tag=True):
    """Get the reply that a command would have, without applying it. It also lists the added variants."""

    command: PutProducts


class GetOwners(msgspec.Struct, frozen=True, tag=True):
    """Get the handle of the product that each SKU belongs or belonged to. Unknown SKUs are left out."""

    skus: Sequence[str]


class Reference(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A variant as an inventory file names it. An option is None if the file has no column for it."""

    handle: str
    options: tuple[str | None, ...]
    sku: str


class Identify(msgspec.Struct, frozen=True, tag=True):
    """Resolve variant references to SKUs. Each result is (SKU, "") or ("", reason)."""

    references: list[Reference]


class GetMispriced(msgspec.Struct, frozen=True, tag=True):
    """Count the variants whose price does not have `decimals` decimal places."""

    decimals: int


class PatchVariant(msgspec.Struct, frozen=True, tag=True, forbid_unknown_fields=True):
    """Change the price of a variant, in minor units, or its title."""

    sku: str
    price: int | None = None
    title: str | None = None


class NoteFile(msgspec.Struct, frozen=True, tag=True):
    """Record the checksum of the shop's startup catalogue file, so that it isn't imported again."""

    checksum: str


class SetAvailability(msgspec.Struct, frozen=True, tag=True):
    """Record whether each of these SKUs can be bought, as the stock reports it."""

    skus: dict[str, bool]


class GetSoldOut(msgspec.Struct, frozen=True, tag=True):
    """Get those of these SKUs that the catalogue shows as sold out."""

    skus: list[str]


class GetProduct(msgspec.Struct, frozen=True, tag=True):
    """Get a product that is on sale."""

    handle: str


class GetVariant(msgspec.Struct, frozen=True, tag=True):
    """Get a variant that is on sale."""

    sku: str


class GetVariants(msgspec.Struct, frozen=True, tag=True):
    """Get the variants with these SKUs that are on sale, in the same order."""

    skus: list[str]


class GetTaxCodes(msgspec.Struct, frozen=True, tag=True):
    """Get the tax code, which may be empty, of each of these SKUs that is not exempt from tax."""

    skus: list[str]


class FindProducts(msgspec.Struct, frozen=True, tag=True):
    """Find the next products after the handle `after` that are on sale and match all words of `query`."""

    query: str = ""
    after: str = ""
    limit: int = ROWS_DEFAULT


class SaveProducts(msgspec.Struct, frozen=True, tag=True):
    """Get the next products after the handle `after` in their stored form, for an export."""

    after: str = ""
    limit: int = ROWS_DEFAULT


class GetColumns(msgspec.Struct, frozen=True, tag=True):
    """Get the names of the custom columns."""


class GetFile(msgspec.Struct, frozen=True, tag=True):
    """Get the checksum of the file that the shop was started with."""


class Variant(msgspec.Struct, frozen=True, omit_defaults=True):
    """A product variant: one sellable item with its own SKU. Amounts are in minor units, with `decimals` places.

    `available` is false while it is sold out.
    """

    sku: str
    title: str
    price: int
    product: str
    options: dict[str, str] = {}
    compare_at_price: int | None = None
    barcode: str = ""
    image: str = ""
    requires_shipping: bool = True
    decimals: int = USUAL_DECIMALS
    available: bool | None = None


class Product(msgspec.Struct, frozen=True, omit_defaults=True):
    """A product with its variants. It is `available` if any of them is."""

    handle: str
    title: str
    variants: list[Variant]
    description: str = ""
    vendor: str = ""
    type: str = ""
    tags: list[str] = []
    images: list[Picture] = []
    available: bool | None = None


class Found(msgspec.Struct, frozen=True):
    """A page of products, sorted by handle.

    `next` is the handle to continue after, or None at the end. `is_full` is True if the page has no room for more.
    """

    products: list[Product]
    next: str | None
    is_full: bool = False


class Saved(msgspec.Struct, frozen=True):
    """A page of products for an export, and the handle to continue after."""

    products: list[ProductRows]
    next: str | None


class Unfit(msgspec.Struct, frozen=True, array_like=True):
    """A variant that was not imported, with the column to correct and the reason.

    If `sku` is empty, the refusal is about the whole product.
    """

    handle: str
    sku: str
    column: str
    message: str


class Put(msgspec.Struct, frozen=True, tag=True):
    """The reply to `PutProducts`: how many variants now match the file, and which were refused."""

    variants: int
    refused: list[Unfit] = []


class Change(msgspec.Struct, frozen=True, gc=False):
    """One change by an import. `sku` is empty if it is about the product. `detail` names the fields."""

    action: Literal["add", "change", "remove"]
    handle: str
    sku: str
    detail: str


class Updated(msgspec.Struct, frozen=True, tag=True):
    """The reply to `PutProducts` from version 2 on: what `Put` says, and what has changed.

    `added` and `changed` count variants, and `removed` the values and pictures that are gone. `stored_as` has the SKU
    of each unnamed row that turned out to have one. `policies` omits `Policy.DENY`. `successors` maps former SKUs to
    current ones. `on_sale` are the products that were on sale before, and `held` those that a bad row keeps off sale.
    """

    variants: int
    refused: list[Unfit] = []
    added: int = 0
    changed: int = 0
    removed: int = 0
    changes: list[Change] = []
    stored_as: dict[str, str] = {}
    policies: dict[str, Policy] = {}
    successors: dict[str, str] = {}
    on_sale: list[str] = []
    held: list[str] = []


class Noted(msgspec.Struct, frozen=True, tag=True):
    """The reply to `NoteFile` and `SetAvailability`."""


class Patched(msgspec.Struct, frozen=True, tag=True):
    """The reply to `PatchVariant`: the updated variant."""

    variant: Variant


Command = PutProducts | PatchVariant | NoteFile | SetAvailability
Query = (
    GetProduct | GetVariant | GetVariants | FindProducts | SaveProducts | GetColumns | GetFile | PreviewProducts
    | Identify | GetOwners | GetMispriced | GetSoldOut | GetTaxCodes
)  # fmt: skip
Answer = Put | Updated | Patched | Noted | Refused
