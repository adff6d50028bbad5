"""The columns of Shopify's product CSV, with their current and former headings.

    Handle, Title, Variant SKU, Variant Price        recognized by `column_of`, in any order and letter case
    URL handle, Title, SKU, Price                    the same columns, as exports write them

A product's first row has the product's own fields; each row may have a variant and a picture. An unknown column, for
example a metafield, is stored with the variant in its row, and exported again.

Checked by: tests/systems/commerce/catalogue/test_csv_reader.py, test_csv_routes.py
"""

from collections.abc import Mapping
from enum import Enum
from typing import Final, NamedTuple

from ropewalk.systems.commerce.catalogue.cells import unmarked
from ropewalk.systems.commerce.catalogue.messages import OTHER


class About(Enum):
    """The entity that a CSV column describes: the product, a variant or a picture."""

    PRODUCT = "product"
    VARIANT = "variant"
    PICTURE = "picture"


class Column(NamedTuple):
    """One column: its name in the catalogue, its current heading, and its earlier headings."""

    name: str
    about: About
    heading: str
    earlier: tuple[str, ...] = ()


_P, _V, _I = About.PRODUCT, About.VARIANT, About.PICTURE

COLUMNS: Final = (
    Column("title", _P, "Title"),
    Column("handle", _P, "URL handle", ("Handle",)),
    Column("description", _P, "Description", ("Body (HTML)", "Body HTML", "Body")),
    Column("vendor", _P, "Vendor"),
    Column("category", _P, "Product category", ("Standardized Product Type", "Standard Product Type")),
    Column("type", _P, "Type", ("Custom Product Type", "Product Type")),
    Column("tags", _P, "Tags"),
    Column("published", _P, "Published on online store", ("Published",)),
    Column("status", _P, "Status"),
    Column("sku", _V, "SKU", ("Variant SKU",)),
    Column("barcode", _V, "Barcode", ("Variant Barcode", "Variant Barcodes")),
    Column("option1_name", _P, "Option1 name"),
    Column("option1_value", _V, "Option1 value"),
    Column("option1_linked_to", _P, "Option1 Linked To"),
    Column("option2_name", _P, "Option2 name"),
    Column("option2_value", _V, "Option2 value"),
    Column("option2_linked_to", _P, "Option2 Linked To"),
    Column("option3_name", _P, "Option3 name"),
    Column("option3_value", _V, "Option3 value"),
    Column("option3_linked_to", _P, "Option3 Linked To"),
    Column("price", _V, "Price", ("Variant Price",)),
    Column("compare_at_price", _V, "Compare-at price", ("Variant Compare At Price", "Compare At Price")),
    Column("cost", _V, "Cost per item", ("Variant Cost",)),
    Column("charge_tax", _V, "Charge tax", ("Variant Taxable",)),
    Column("tax_code", _V, "Tax code", ("Variant Tax Code",)),
    Column("tracker", _V, "Inventory tracker", ("Variant Inventory Tracker",)),
    Column("quantity", _V, "Inventory quantity", ("Variant Inventory Qty", "Variant Inventory Quantity")),
    Column("when_sold_out", _V, "Continue selling when out of stock", ("Variant Inventory Policy",)),
    Column("weight", _V, "Weight value (grams)", ("Variant Grams",)),
    Column("weight_unit", _V, "Weight unit for display", ("Variant Weight Unit",)),
    Column("requires_shipping", _V, "Requires shipping", ("Variant Requires Shipping",)),
    Column("fulfillment", _V, "Fulfillment service", ("Variant Fulfillment Service",)),
    Column("picture", _I, "Product image URL", ("Image Src",)),
    Column("picture_position", _I, "Image position"),
    Column("picture_alt", _I, "Image alt text"),
    Column("variant_image", _V, "Variant image URL", ("Variant Image",)),
    Column("gift_card", _P, "Gift card"),
    Column("seo_title", _P, "SEO title"),
    Column("seo_description", _P, "SEO description"),
    Column("variant_title", _V, "Variant title"),
)
"""All columns, in export order. Only `variant_title`, a variant's custom title, is not Shopify's."""


ON_HAND: Final = ("on hand", "on hand (current)", "on hand (new)")
"""The headings, normalized, of the counts in Shopify's inventory file."""

INVENTORY_ONLY: Final = frozenset({*ON_HAND, "location", "available", "available (not editable)", "hs code", "coo"})
"""The headings, normalized, that tell an inventory file from a product CSV."""


def plain_heading(heading: str) -> str:
    """Normalize a heading's case and spacing."""
    return " ".join(unmarked(heading.strip()).replace("_", " ").split()).casefold()


_BY_HEADING: Final[Mapping[str, Column]] = {
    plain_heading(heading): column for column in COLUMNS for heading in (column.heading, *column.earlier)
}


def column_of(heading: str) -> Column:
    """Return the column for a heading. An unknown heading becomes a custom variant column."""
    own = unmarked(heading.strip())
    return _BY_HEADING.get(plain_heading(heading)) or Column(f"{OTHER}{own}", About.VARIANT, own)


def is_known(heading: str) -> bool:
    """Return True if a heading is one of Shopify's."""
    return plain_heading(heading) in _BY_HEADING
