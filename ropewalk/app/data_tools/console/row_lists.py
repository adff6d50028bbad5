"""Rows in the console's lists: their cells, and addresses and cursors that reveal no private value.

Checked by: tests/console/test_tables.py, test_rows.py
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.rows.models.classes import RowClass
from ropewalk.console.formatting import DASH
from ropewalk.console.layout import table
from ropewalk.console.markup import Child, Markup, el, link
from ropewalk.console.masking import is_secret, masked
from ropewalk.console.pages.request import Desk

_CELL_CHARS: Final = 120


def rows_table(rows: Sequence[Mapping[str, Any] | None], links: Sequence[str], caption: str) -> Markup:
    """Render masked rows, each with the link to its page."""
    columns = list(dict.fromkeys(name for row in rows for name in row or ()))
    unreadable = [el("span", "This node's code can't migrate this row.", class_="flag")]
    cells = [unreadable if row is None else [cell(row.get(name), _CELL_CHARS) for name in columns] for row in rows]
    linked = [[el("a", "Open", href=address), *each] for address, each in zip(links, cells, strict=True)]
    return table(["Row", *columns], linked, caption=caption)


def cell(value: object, chars_max: int | None) -> Child:
    """Render a field's value, cut off after `chars_max` characters."""
    if value is None:
        return el("span", DASH, class_="quiet")
    text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
    text = text if chars_max is None or len(text) <= chars_max else f"{text[:chars_max]}…"
    return el("code", text) if isinstance(value, dict | list) else text


def row_address(desk: Desk, app: str, definition: TableDefinition, key: bytes, row: Mapping[str, Any] | None) -> str:
    """Return the address of a row's page. It has the key only if the console would show that."""
    values = {name: (row or {}).get(name) for name in key_names(definition)}
    is_public = row is not None and masked(values, definition.private_names) == values
    return link("tables", app, definition.name, key.hex() if is_public else desk.hidden_name(key))


def cursor_text(desk: Desk, definition: TableDefinition, cursor: bytes) -> str:
    """Return a cursor for an address. That of a table with secrets gets a random name."""
    has_secrets = bool(definition.private_names) or any(map(is_secret, definition.fields))
    return desk.hidden_name(cursor) if has_secrets else cursor.hex()


def key_names(definition: TableDefinition) -> list[str]:
    """Return the names of the key's fields in a row's JSON."""
    names = RowClass(definition.row_type).stored_names
    return [names[each] for each in definition.key]
