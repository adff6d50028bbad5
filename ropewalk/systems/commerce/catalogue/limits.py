"""Limits of the catalogue, each with its reason.

Checked by: tests/systems/commerce/catalogue/test_machine.py
"""

from typing import Final

from ropewalk.core import COMMAND_BYTES_MAX
from ropewalk.errors import invariant

PRICE_MAX: Final = 100_000_000_000  # Times an order's largest quantity, it is still an exact number in JSON.
"""The highest price, in minor units."""

SKU_CHARS_MAX: Final = 255
"""The maximum length of a SKU or a handle, in characters, as in Shopify."""

TITLE_CHARS_MAX: Final = 255
"""The maximum length of a title, in characters, as in Shopify."""

VARIANTS_MAX: Final = 2_048  # Every response about a product lists them all.
"""The maximum number of variants of a product, as in Shopify."""

PICTURES_MAX: Final = 250
"""The maximum number of pictures of a product, as in Shopify."""

COLUMNS_MAX: Final = 1_000
"""The maximum number of custom columns, such as metafields. An export includes all of them."""

SEEN_MAX: Final = 2_000
"""The most products that one search step examines, so that other requests wait only a few milliseconds."""

PAGE_BYTES_MAX: Final = 1_048_576
"""The size of the texts on one page of products, in bytes. A page ends early once it reaches this."""

FILE_BYTES_MAX: Final = 512 * 1_048_576  # It is read in chunks, so this only limits temporary disk space.
"""The maximum size of a CSV file."""

LINE_BYTES_MAX: Final = 4 * 1_048_576  # A file with longer lines is not a product CSV.
"""The maximum size of a line."""

ROW_BYTES_MAX: Final = 400_000
"""The maximum size of one row, including the names of its columns."""

ROW_LINES_MAX: Final = 10_000  # Descriptions can have several hundred lines.
"""The maximum number of lines in one CSV row, which also stops an unclosed quote."""

BATCH_BYTES: Final = 600_000
"""The size of the rows imported with one command, in bytes. With one more row they still fit into a command."""

BATCH_ROWS: Final = 1_000
"""The rows imported with one command, so that it blocks other requests for only a few milliseconds.

Up to as many again are added to complete the last product.
"""

WAITING_ROWS: Final = 10_000
"""The most CSV rows buffered until their product's title row appears.

Beyond that, they are imported without the title.
"""

WAITING_BYTES: Final = 4 * 1_048_576
"""The size limit for rows that wait for their product's title, and for products that wait for a valid row."""

ERRORS_MAX: Final = 1_000
"""The maximum number of errors listed for one import. Further errors are only counted."""

CHANGES_MAX: Final = 1_000
"""The maximum number of changes listed for one import or stocktake. The totals count all."""

COUNTS_MAX: Final = 1_000_000  # They are all in memory, since a variant's locations are added up.
"""The maximum number of rows in a stocktake."""

invariant(BATCH_BYTES + ROW_BYTES_MAX <= COMMAND_BYTES_MAX, "a batch fits a command")
