"""A row with some fields given as JSON, as if a command had assigned them.

Promise:    a value that equals the stored one stays as it is stored, with its offset, digits and type. No time
            loses its zone.
Checked by: tests/app/state_machine/repairs/test_repairs.py
"""

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Final, cast

import msgspec

from ropewalk.app.database.evolution.losses import lost_paths
from ropewalk.app.database.rows.changes.row_tracking import TrackedRow
from ropewalk.app.database.rows.codec import MARK, TAG_BYTES
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.rows.models.forms import without_tags
from ropewalk.app.database.rows.models.origins import Origins
from ropewalk.app.database.rows.serialization.records import RecordForm
from ropewalk.app.database.store.keys import END, bounded, encode_key
from ropewalk.app.database.transactions.queue import moment_of
from ropewalk.app.database.transactions.transaction import Transaction, UnreadableRow
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.repairs.messages import ValueRules
from ropewalk.app.state_machine.repairs.stored_rows import read_row

_SAMPLE_ROWS: Final = 16


class FieldChanger:
    """The changes of one table's rows in one step."""

    def __init__(self, table: StoredTable, rules: ValueRules) -> None:
        self._table, self._rules, names = table, rules, table.schema.stored_names
        form = next(each for _, each in table.codec.paths if isinstance(each, RecordForm))
        self._key = {names[field]: form.fields[field].decode for field in table.definition.key}
        self._attributes = {stored: field for field, stored in names.items()}
        self._expires = [each.fields[0][0] for each in table.definition.indexes if each.expires]

    def key_of(self, fields: Mapping[str, Any]) -> bytes:
        """Return the encoded key among a row's fields. Raises ValueError."""
        key = b""
        for name, decode in self._key.items():
            if name not in fields:
                raise ValueError(f"its key `{name}` is missing")
            value = decode(fields[name])
            if isinstance(value, datetime) and not value.tzinfo and name in self._rules.aware_fields:
                value = value.replace(tzinfo=UTC)
            key += encode_key(value)
        return bounded(key)

    def assign(self, transaction: Transaction, tracked: TrackedRow, given: Mapping[str, Any]) -> None:
        """Give a row new values, which the commit validates. If this raises, the row is unchanged."""
        codec, current = self._table.codec, tracked.row
        stored, changes = msgspec.json.decode(cast(bytes, tracked.json)), {}
        # SQL and exports show an encoded field as it is stored.
        shown = (
            msgspec.json.decode(codec.plain(read_row(transaction, self._table, tracked.key)[0]))
            if codec.encoding
            else {}
        )
        for name, value in given.items():
            if name not in self._key and shown.get(name, ...) != value:
                old = stored.get(name, ...)
                new = self._adjusted(name, value, old, getattr(current, self._attributes.get(name, name), None))
                if new is not old:
                    changes[name] = new
        if not changes:
            return
        json = msgspec.json.encode(fields := stored | changes)
        is_plain = codec.is_flat and codec.dump_valid is not None and TAG_BYTES not in json
        if is_plain and changes.keys() <= self._attributes.keys():
            row = codec.load_exact(json)
        else:
            row = codec.load(json := codec.clear_json(codec.adopt(fields, MARK)))
            for path in lost_paths(without_tags(changes), msgspec.json.decode(codec.plain(json)), ""):
                raise ValueError(f"it has no field `{path}`")
            codec.remember_edit(row, current, fields, transaction.origins)
            if self._rules.is_exported:
                self._check_stable(json, current, fields, changes)
        for field in self._expires:
            until = getattr(row, field)
            if isinstance(until, datetime) and until.tzinfo and until <= moment_of(transaction.time_ns):
                raise Refuse("expired", f"With this `{field}` the row would expire at once. Delete it instead.")
        tracked.row = row

    def _adjusted(self, name: str, given: Any, stored: Any, current: Any) -> Any:
        """Return the JSON to store for a given value: `stored` itself, if that means the same."""
        plain = without_tags(stored) if type(stored) in (dict, list) else stored
        if given == plain and _sorted(given) == _sorted(plain):
            return stored
        # SQL shows a value of `Any` or of a union as its JSON text.
        if (
            type(given) is str
            and isinstance(plain, dict | list | int | float)
            and given.encode() == msgspec.json.encode(plain)
        ):
            return stored
        if isinstance(current, Decimal):
            try:
                return stored if Decimal(str(given)) == current else given
            except ArithmeticError:
                return given
        if type(given) is str and (isinstance(current, datetime) or name in self._rules.aware_fields):
            with suppress(ValueError):
                moment = self._moment(name, parsed := datetime.fromisoformat(given), current)
                return stored if moment == current else given if moment is parsed else moment.isoformat()
        return given

    def _moment(self, name: str, given: datetime, current: Any) -> datetime:
        if given.tzinfo or (isinstance(current, datetime) and not current.tzinfo):
            return given
        if (moment := given.replace(tzinfo=UTC)) != current and not self._rules.is_utc:
            advice = "Add its offset, or use --timezone. SQL's times are in UTC."
            raise Refuse("no_time_zone", f"`{name}` would lose its time zone. {advice}")
        return moment

    def _check_stable(self, json: bytes, current: Any, fields: dict[str, Any], changes: dict[str, Any]) -> None:
        """Raise Refuse if validators would change an exported value, which they may have hashed or escaped before."""
        codec, origins = self._table.codec, Origins()
        codec.remember_edit(copy := codec.load(json), current, fields, origins)
        before, after = msgspec.json.decode(json), msgspec.json.decode(codec.validated(copy, json, origins)[1])
        for name in changes:
            if before.get(name) != after.get(name):
                advice = "If its value is new, use --revalidate."
                raise Refuse("validated_twice", f"Validators would change the exported `{name}` again. {advice}")


def aware_fields(transaction: Transaction, table: StoredTable) -> list[str]:
    """Return the fields whose times have a zone: by their declaration, or in the table's first or last rows."""
    types = table.schema.types
    times = {name: field for field, name in table.schema.stored_names.items() if "datetime" in types.get(name, ())}
    aware = {name for name in times if "aware" in types[name]}
    for reverse in (False, True) if len(aware) < len(times) else ():
        for key, _ in transaction.store.page(table.prefix, table.prefix + END, limit=_SAMPLE_ROWS, reverse=reverse):
            with suppress(UnreadableRow):
                row = transaction.track(table, key.removeprefix(table.prefix)).row
                aware |= {name for name, field in times.items() if getattr(getattr(row, field), "tzinfo", None)}
    return sorted(aware)


def _sorted(value: Any) -> bytes:
    return msgspec.json.encode(value, order="sorted")
