"""Users' files as text: decoding, CSV, numbers and dates. Every importer reads through this package."""

from typing import TYPE_CHECKING

from ropewalk.exports import lazy_exports

if TYPE_CHECKING:
    from ropewalk.text import spreadsheet_cells
    from ropewalk.text.amounts import split_amount
    from ropewalk.text.csv_tables import CsvRow, CsvTable
    from ropewalk.text.dates import AmbiguousDate, date_orders, in_zone, iso_moment
    from ropewalk.text.decoding import UnreadableText, decode, decode_blocks, split_lines, xml_encoding
    from ropewalk.text.normalization import normalize
    from ropewalk.text.numbers import AmbiguousNumber, parse_number
else:
    __getattr__, __dir__ = lazy_exports(__name__)

__all__ = [
    "AmbiguousDate",
    "AmbiguousNumber",
    "CsvRow",
    "CsvTable",
    "UnreadableText",
    "date_orders",
    "decode",
    "decode_blocks",
    "in_zone",
    "iso_moment",
    "normalize",
    "parse_number",
    "split_amount",
    "split_lines",
    "spreadsheet_cells",
    "xml_encoding",
]
