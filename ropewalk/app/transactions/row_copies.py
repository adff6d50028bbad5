"""Copies of rows in waiting work, to which their table's `renamed` and `upgrade` apply too.

A rename is safe to repeat, so it applies to all JSON. An upgrade is not: the member `$upgrades` says which ones
the rows have had. Stored arguments have one for all their rows, and in a step's result each row has its own. A deploy
is refused while work waits whose rows have none.

Answers and events are *sent* JSON, which has no room for that member. An answer has its `SentStamp`s beside it.

Checked by: tests/app/test_deploys.py, test_type_stamps.py, test_event_deploys.py, test_stored_results.py
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from copy import deepcopy
from math import inf
from typing import Any, Final, Protocol

import msgspec

from ropewalk.app.rows.codec import MARK
from ropewalk.app.rows.codecs import INVALID, to_json
from ropewalk.app.rows.definitions import TableDefinition
from ropewalk.app.rows.layouts import layout_of, rewritten
from ropewalk.app.rows.origins import all_rows
from ropewalk.app.store.keys import field_names
from ropewalk.app.store.schema import Schema, SchemaVersion, TableSchema
from ropewalk.app.transactions.transaction import Transaction
from ropewalk.core.json_layouts import LayoutNode
from ropewalk.errors import described

UPGRADES: Final = "$upgrades"

STAMP_REQUEST: Final = b'{"$upgrades":{"$result":{}'
"""The beginning of a step's arguments that ask for a stamped result. It doesn't count when calls are compared."""

_BEGIN_STAMPS: Final = " So that it reaches new runs, first deploy the current code with App(…, schema_version=2)."


class AppTables(Protocol):
    """The part of an app's `Registry` that describes its tables."""

    tables: dict[str, TableDefinition]
    accepted_schema: Schema | None
    stored_schemas: dict[str, Schema]
    renames: dict[str, dict[str, set[tuple[str, str]]]]

    def __hash__(self) -> int: ...

    def runs_with(self, name: str) -> bool:
        """Return True if the named app is on the same nodes."""
        ...

    def is_run_id(self, id_: object) -> bool:
        """Return True if an id begins with the name of a job, workflow or schedule."""
        ...

    @property
    def schema_version(self) -> SchemaVersion:
        """This code's entry for the history of schemas."""
        ...


class _Stamp(msgspec.Struct, frozen=True, omit_defaults=True):
    applied: list[str] = []
    outdated_rules: str = ""


class SentStamp(_Stamp, frozen=True):
    """The upgrades of a table's rows in an answer. Another can follow only if they were sent in their stored form."""

    is_stored_form: bool = True
    is_guess: bool = False
    """True for plain data that fits the table, but has other members than its rows. It refuses no deploy."""
    aliases: dict[str, str] = {}
    """The field for each alias in plain data."""

    def problem(self, table: TableSchema, own: str) -> str:
        """Do as `result_problem` does, for code with the upgrade `own`."""
        if (due := _due(self.applied, [*table.upgrades, own])) and due != [own]:
            return f"which still needs upgrade={due[0]}. Keep it until such runs have ended."
        return f"which {own} can't reach. Let such runs end first." if due and not self.is_stored_form else ""


class _Stamped(msgspec.Struct, frozen=True):
    tables: dict[str, _Stamp] = msgspec.field(name=UPGRADES, default={})


class RowCopies:
    """The places at which a type has rows of an app's tables. `root` is as for `layout_of`."""

    def __init__(self, root: Any, code: AppTables) -> None:
        members: list[Any] = []
        self._code, self._layout = code, layout_of(root, members)
        self.tables = {
            name: each for name, each in code.tables.items() if any(each.row_type in (at or ()) for at in members)
        }
        self._places, self._in_unions, self._with_rows = {}, set(), set()
        for node, types in zip(self._layout, members, strict=True):
            for name, table in self.tables.items():
                if table.row_type not in (types or ()):
                    continue
                self._with_rows.add(id(node))
                if any(each not in (table.row_type, type(None)) for each in types):
                    self._in_unions.add(name)
                else:
                    self._places[id(node)] = table
        self._renames = any(each.renamed for each in self._places.values())

    @property
    def directives(self) -> list[Any]:
        """The renames and upgrades that concern this type."""
        return [
            (name, each.renamed, each.upgrade_name)
            for name, each in self.tables.items()
            if each.renamed or each.upgrade
        ]

    def renamed(self, json: bytes, *, backwards: bool = False) -> bytes:
        """Return JSON whose rows have their fields' new names. Invalid JSON is left for validation to refuse."""

        def rename(data: Any, node: LayoutNode) -> Any:
            if type(data) is not dict or (table := self._places.get(id(node))) is None:
                return data
            names = {new: old for old, new in table.renamed.items()} if backwards else table.renamed
            return {name if names.get(name) in data else names.get(name, name): each for name, each in data.items()}

        if self._renames:
            with suppress(*INVALID):
                return rewritten(json, self._layout, rename) + MARK * json.endswith(MARK)
        return json

    def stamps(self, transaction: Transaction | None) -> dict[str, _Stamp]:
        """Return the known stamps of a transaction's rows, or else of the rows that this code makes."""
        if transaction is not None:
            return {name: _stamp_of(transaction.table(each).schema) for name, each in self.tables.items()}
        return {name: stamp for name in self.tables if (stamp := own_stamp(self._code, name))}

    def may_stamp(self, transaction: Transaction | None = None) -> bool:
        """Return True if a stamp is known, and no leader or worker of release 0.3.0 may have to read it."""
        if transaction is not None:
            return not all(transaction.table(each).schema.omits_stamps for each in self.tables.values())
        schemas = [*self._code.stored_schemas.values()]
        if any(each.tables and not each.history for each in schemas):
            return False
        omitted = {
            name
            for schema in schemas
            for name, own in self.tables.items()
            if (table := schema.tables.get(name)) and table.omits_stamps and own.upgrade_name in ("", *table.upgrades)
        }
        return bool(self.stamps(None).keys() - omitted)

    def stamped(self, arguments: bytes, transaction: Transaction | None) -> bytes:
        """Return an object of arguments that says which upgrades its rows have had, as far as that is known."""
        stamps = self.stamps(transaction)
        if not stamps or arguments == b"{}":
            return arguments
        return b"%b,%b" % (arguments[:-1], to_json(_Stamped(stamps))[1:])

    def stamped_result(self, stored: bytes, transaction: Transaction | None) -> bytes:
        """Return a result in its stored form with a stamp in each row."""
        stamps = self.stamps(transaction)

        def stamp(data: Any, node: LayoutNode) -> Any:
            if type(data) is not dict or (table := self._places.get(id(node))) is None or table.name not in stamps:
                return data
            return msgspec.Raw(to_json({**data, UPGRADES: {table.name: stamps[table.name]}}))

        return rewritten(stored, self._layout, stamp) + MARK

    def missed_upgrades(self, json: bytes) -> set[str]:
        """Return the tables whose upgrade a stamped object lacks. Raises ValueError if this code can't read it."""
        missed = set()
        for name, stamp in msgspec.json.decode(json, type=_Stamped).tables.items():
            if name not in self.tables:
                continue
            own, known = self.tables[name].upgrade_name, own_stamp(self._code, name)
            if self._code.accepted_schema is not None and known is not None:
                is_newer = bool(stamp.applied) and stamp.applied[-1] not in known.applied
                if not is_newer and (due := _due(stamp.applied, known.applied)) not in ([], [own]):
                    raise ValueError(f"The rows of {name} still need upgrade={due[0]}")
            else:
                is_newer = not own and stamp.outdated_rules == self._code.schema_version.rules[0]
            if is_newer or own in stamp.applied[:-1]:
                raise ValueError(f"Newer code has upgraded the rows of {name}. Deploy that code here too")
            if own and own not in stamp.applied:
                missed.add(name)
        return missed

    def upgraded(self, json: bytes, missed: set[str]) -> bytes:
        """Return renamed JSON with the rows of these tables upgraded, in their stored form."""

        def upgrade(data: Any, node: LayoutNode) -> Any:
            table = self._places.get(id(node))
            return _upgraded_row(data, table) if type(data) is dict and table and table.name in missed else data

        return rewritten(json, self._layout, upgrade)

    def upgraded_result(self, stamped: bytes) -> tuple[bytes, bool]:
        """Return a `stamped_result` upgraded and without stamps, and whether a row needed an upgrade."""
        upgraded = set()

        def upgrade(data: Any, node: LayoutNode) -> Any:
            if type(data) is dict and id(node) in self._with_rows and UPGRADES in data:
                for name in self.missed_upgrades(to_json({UPGRADES: data.pop(UPGRADES)})):
                    upgraded.add(name)
                    return _upgraded_row(data, self.tables[name])
            return data

        return rewritten(self.renamed(stamped), self._layout, upgrade) + MARK, bool(upgraded)

    def resent(self, json: bytes, missed: Collection[str]) -> bytes:
        """Return sent JSON as this code would send it, after these tables' upgrades. Raises ValueError."""

        def upgrade(data: Any, node: LayoutNode) -> Any:
            if data is None or (table := self._places.get(id(node))) is None or table.name not in missed:
                return data
            return msgspec.Raw(to_json(table.codec.load(bytes(_upgraded_row(data, table)))))

        if unreachable := self._in_unions.intersection(missed):
            raise ValueError(f"No upgrade reaches the rows of {min(unreachable)} in a union")
        try:
            return rewritten(self.renamed(json), self._layout, upgrade) if missed else self.renamed(json)
        except (LookupError, AttributeError, *INVALID) as error:
            raise ValueError(f"Its rows can't be upgraded: {described(error)}") from error

    def without_aliases(self, json: bytes, stamps: Mapping[str, SentStamp], missed: Collection[str]) -> bytes:
        """Return an answer with field names for the aliases that have changed, and for all in `missed` tables."""

        def rename(data: Any, node: LayoutNode) -> Any:
            if type(data) is not dict or (table := self._places.get(id(node))) is None or table.name not in stamps:
                return data
            names = {
                alias: name
                for alias, name in stamps[table.name].aliases.items()
                if table.name in missed or node.aliases.get(alias) != table.renamed.get(name, name)
            }
            return {names.get(name, name): each for name, each in data.items()}

        return rewritten(json, self._layout, rename) if any(each.aliases for each in stamps.values()) else json

    def caught_up(self, json: bytes, missed: Mapping[str, list[str]], load: Callable[[bytes], object]) -> bytes:
        """Return sent JSON after its renames and `missed` upgrades. Raises ValueError, or as the app's code does."""

        def upgrade(data: Any, node: LayoutNode) -> Any:
            if type(data) is not dict or (table := self._places.get(id(node))) is None or not missed.get(table.name):
                return data
            if missed[table.name] != [table.upgrade_name]:
                raise ValueError(f"Its rows of {table.name} still need upgrade={missed[table.name][0]}")
            if not is_sent_as_stored(row := table.codec.load(bytes(_upgraded_row(data, table))), table):
                raise ValueError(f"No upgrade reaches its rows of {table.name}, which have a serializer")
            return msgspec.Raw(to_json(row))

        if any(to_json(name) in json for names in self._former_names().values() for name in names):
            json = self.renamed(json)
        elif not any(missed.values()):
            return json
        value = load(json := rewritten(json, self._layout, upgrade))
        for name in sorted(self._in_unions):
            if missed.get(name) and any(type(each) is self.tables[name].row_type for each in all_rows(value)):
                raise ValueError(f"No upgrade reaches the rows of {name} in a union")
        if lost := self.lost_field(json, value):
            raise ValueError(f"It has a row with the former field `{lost}`, which needs its `renamed=`")
        return json

    def upgrades_since(self, time_ns: int, *, until_ns: float = inf) -> dict[str, list[str]]:
        """Return this code's upgrades that no partition had begun at a time, and that one has begun since."""
        schemas, missed = [*self._code.stored_schemas.values()], dict[str, list[str]]()
        for name, stamp in self.stamps(None).items():
            for upgrade in stamp.applied:
                starts = (each.tables[name].upgrade_starts.get(upgrade) for each in schemas if name in each.tables)
                if time_ns < min((each.time_ns for each in starts if each), default=0) <= until_ns:
                    missed.setdefault(name, []).append(upgrade)
        return missed

    def upgrades_after(self, stamps: Mapping[str, SentStamp]) -> dict[str, list[str]]:
        """Return this code's upgrades that follow those in stamps. Newer code's rows have missed none."""
        return {
            name: _due(stamps[name].applied, own.applied)
            for name, own in self.stamps(None).items()
            if name in stamps and (self._code.accepted_schema is None or {*stamps[name].applied} <= {*own.applied})
        }

    def has_migrations(self) -> bool:
        """Return True if one of the tables has ever had a rename or an upgrade, as far as that is known."""
        return any(each.applied for each in self.stamps(None).values()) or any(self._former_names().values())

    def _former_names(self) -> dict[str, set[str]]:
        stored = self._code.accepted_schema.tables if self._code.accepted_schema else {}
        return {
            name: {*each.renamed, *(stored[name].former_names if name in stored else ())}.difference(
                each.fields, each.dropped
            )
            for name, each in self.tables.items()
        }

    def lost_field(self, json: bytes, value: object) -> str:
        """Return a field's former name that a row has in JSON, and for which its `value` has got a default."""
        former, lost = self._former_names(), list[str]()
        if not any(former.values()):
            return ""
        rows = list(all_rows(value))
        present = [each for each in self.tables.values() if any(type(row) is each.row_type for row in rows)]

        def note(data: Any, node: LayoutNode) -> Any:
            if type(data) is dict and id(node) in self._with_rows:
                given = {node.aliases.get(name) or name for name in data}
                for table in [self._places[id(node)]] if id(node) in self._places else present:
                    if table.fields.keys() & node.fields.keys() - given:
                        lost.extend(given & former[table.name])
            return data

        rewritten(json, self._layout, note)
        # It may be the field of another class in a union.
        return min(
            (name for name in lost if not any(name in (field_names(type(row)) or ()) for row in rows)), default=""
        )

    def problem(self, arguments: bytes, stored: Schema) -> str:
        """Return why a deploy would misread the rows in waiting arguments, or an empty text."""
        stamps = msgspec.json.decode(arguments, type=_Stamped).tables
        for name, definition in self.tables.items():
            if (table := stored.tables.get(name)) is None:
                continue
            own = definition.upgrade_name
            applied = stamps[name].applied if name in stamps else table.upgrades
            due = _due(applied, [*table.upgrades, own])
            if due and due != [own]:
                return f"Their rows of {name} still need upgrade={due[0]}. Keep it until they have run."
            if due and (name not in stamps or name in self._in_unions):
                advice = f"Deploy it when they have ended.{_BEGIN_STAMPS * table.omits_stamps}"
                return f"The upgrade {own} can't reach their rows of {name}. {advice}"
            former = {*table.former_names, *definition.renamed} - definition.fields.keys()
            if lost := former_name_in(msgspec.json.decode(self.renamed(arguments)), table, name, former):
                return f"Their rows of {name} have the field `{lost}`. Keep its `renamed=` until they have run."
        return ""


def sent_stamps(parts: Collection[object], code: AppTables) -> dict[str, SentStamp]:
    """Return the known stamps of the tables that have rows among the parts of an answer."""
    stamps, classes = {}, {type(each) for each in parts}
    for name, table in code.tables.items():
        if table.row_type in classes and (stamp := own_stamp(code, name)):
            is_stored_form = all(is_sent_as_stored(each, table) for each in parts if type(each) is table.row_type)
            stamps[name] = SentStamp(stamp.applied, stamp.outdated_rules, is_stored_form)
    return stamps


def is_sent_as_stored(row: object, table: TableDefinition) -> bool:
    """Return True if a row's JSON for callers equals its stored form."""
    with suppress(AttributeError, *INVALID):
        stored = msgspec.json.decode(table.codec.dump(row), type=dict[str, Any])
        stored.pop("$unset", None)
        return bool(stored == msgspec.json.decode(to_json(row)))
    return False


def own_stamp(code: AppTables, name: str) -> _Stamp | None:
    """Return the stamp of the rows that this code makes. Without a replica, only a declared upgrade gives it."""
    schema, own = code.accepted_schema, code.tables[name].upgrade_name
    stamp = _stamp_of(schema.tables[name]) if schema and name in schema.tables else _Stamp()
    if own and own not in stamp.applied:
        return _Stamp([*stamp.applied, own])
    return None if schema is None else stamp


def _stamp_of(table: TableSchema) -> _Stamp:
    return _Stamp(table.upgrades, table.outdated_rules)


def _due(applied: list[str], upgrades: list[str]) -> list[str]:
    """Return the upgrades that follow the last applied one."""
    names = [each for each in dict.fromkeys(upgrades) if each]
    return names[max((at + 1 for at, each in enumerate(names) if each in applied), default=0) :]


def _upgraded_row(data: dict[str, Any], table: TableDefinition) -> Any:
    if table.upgrade is None:
        return data
    fields = table.codec.clear_data(msgspec.json.decode(to_json(data)))
    fields = {name: each for name, each in fields.items() if name not in (*table.dropped, "$unset")}
    return msgspec.Raw(table.codec.adopt(table.upgrade(deepcopy(fields)), MARK, fields))


def result_problem(row: Mapping[str, Any], table: TableSchema, definition: TableDefinition) -> str:
    """Return why the code can't upgrade a row in a step's result, as the end of a sentence, or an empty text."""
    own = definition.upgrade_name
    if UPGRADES not in row:
        advice = f"Let such runs end first.{_BEGIN_STAMPS * table.omits_stamps}"
        return "" if own in ("", *table.upgrades) else f"which {own} can't reach. {advice}"
    try:
        stamp = msgspec.convert(row, _Stamped).tables.get(definition.name)
        if stamp is None or not (due := _due(stamp.applied, [*table.upgrades, own])):
            return ""
        if due != [own]:
            return f"which still needs upgrade={due[0]}. Keep it until such runs have ended."
        _upgraded_row({definition.renamed.get(key, key): row[key] for key in row if key != UPGRADES}, definition)
    except (LookupError, AttributeError, *INVALID) as error:
        return f"on which {own} fails ({described(error)})."
    return ""


def former_name_in(data: object, table: TableSchema, table_name: str, former: set[str]) -> str:
    """Return one of these names, if a row of the table in JSON data has it."""
    return next((name for row in rows_in(data, table, table_name) for name in row if name in former), "")


def rows_in(data: object, table: TableSchema, table_name: str) -> Iterator[Mapping[str, Any]]:
    """Yield the objects inside JSON data that may be rows of a table: by their stamp, or by their fields."""
    for each in data.values() if isinstance(data, dict) else data if isinstance(data, list) else ():
        if isinstance(each, dict) and isinstance(each.get(UPGRADES), dict):
            if table_name in each[UPGRADES]:
                yield each
        elif isinstance(each, dict) and each.keys() & {
            *table.key,
            *map(table.stored_names.get, table.key),
            *table.former_names,
        }:
            known = {*table.fields, *table.former_names}
            required = {name for name, text in table.fields.items() if "." not in name and "required" in text.split()}
            if all(name in known or name.startswith("$") for name in each) or (
                len(required) > 1 and required <= each.keys()
            ):
                yield each
        yield from rows_in(each, table, table_name)
