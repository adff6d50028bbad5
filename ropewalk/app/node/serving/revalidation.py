"""A check that importing an exported row doesn't hash or escape its values a second time.

Not given:  changes that the command's own code makes.
Checked by: tests/app/data_tools/test_round_trip.py
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

import msgspec

from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.rows.arguments.codecs import Codec
from ropewalk.app.database.rows.arguments.stored import is_stored_row
from ropewalk.app.database.rows.models.classes import RowClass
from ropewalk.app.errors import Refuse


def check_exported(code: Registry, command: Function[Any, Any], json: bytes) -> None:
    """Raise Refuse if validators change an argument at every run: its own, or those of a table with such fields."""
    arguments, changed = msgspec.json.decode(json), list[str]()
    if any(is_stored_row(command.codecs[name].type) for name in arguments):
        return
    for name, data in arguments.items():
        changed += _unstable(command.codecs[name], name, data)
    for table in code.tables.values():
        row, fields = _codecs_of(table.row_type)
        if arguments.keys() <= fields.keys() or arguments.keys() >= fields.keys():
            changed += _unstable(row, table.name, arguments)
            for name in arguments if len(arguments) < len(fields) else ():
                changed += _unstable(fields[name], name, arguments[name])
    if changed:
        raise Refuse(
            "validated_twice",
            f"Validators would change the exported `{changed[0]}` again. Import into a command that takes "
            "`row: Stored[YourRow]`. If the file has unvalidated values, use --revalidate.",
            422,
        )


@lru_cache(maxsize=256)
def _codecs_of(row_type: type) -> tuple[Codec | None, dict[str, Codec | None]]:
    def codec_of(hint: Any) -> Codec | None:
        with suppress(TypeError):
            return Codec(hint)
        return None

    row_class = RowClass(row_type)
    return codec_of(row_type), {key: codec_of(row_class.hints[name]) for name, key in row_class.stored_names.items()}


def _unstable(codec: Codec | None, name: str, data: Any) -> Iterator[str]:
    """Yield a value's name, or the names of its fields, if a second validation changes the result of the first."""
    if codec is None or not codec.has_code:
        return
    once = twice = data
    # The command itself reports an invalid value.
    with suppress(Exception):
        once = msgspec.json.decode(json := codec.dump_plain(codec.load_as_if_stored(msgspec.json.encode(data))))
        twice = msgspec.json.decode(codec.dump_plain(codec.load_as_if_stored(json)))
    if type(data) is type(once) is type(twice) is dict:
        yield from (field for field in data if once.get(field) != twice.get(field))
    elif once != twice:
        yield name
