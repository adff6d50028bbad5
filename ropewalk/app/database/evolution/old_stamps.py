"""Stamps for the values of releases up to 0.5.0, which wrote none. This module is frozen.

    value                what tells its age
    arguments, a step    the marks that `core.old_marks` reads
    a run's result       its marks, or else the time of its end
    a stored reply       its mark, which is the last `UpgradeStart.number` of its tables
    an answer            types and tables in its entry's `digest`
    an event             its time
    a linked call        its sender's `SchemaVersion`

All have had no numbered migration. What no mark records is taken to be as the reader has it.

Checked by: tests/app/database/evolution/test_old_marks.py
"""

from collections.abc import Callable, Collection, Mapping
from itertools import product
from math import inf
from typing import Any, Final

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.missed_changes import TableChanges, upgrades_after
from ropewalk.app.database.evolution.shapes import ARGUMENTS, Kind, Shape, name_of
from ropewalk.app.database.evolution.stamps import AppCode, AppStamp, Declared, Stamp, TableStamp, upgrades_of
from ropewalk.app.database.rows.models.forms import SCALARS
from ropewalk.app.database.store.schema import ParameterTypes, Schema, SchemaVersion, TableSchema, UpgradeStart
from ropewalk.core import old_marks

_OBJECT: Final = msgspec.json.Decoder(dict[str, Raw])
_SCALAR_NAMES: Final = {each.__name__ for each in SCALARS} - {"NoneType"}


class UnknownVersion(Unconvertible):
    """A caller declares no upgrade, and may be from before it, or from after its removal."""


class _SentTable(TableStamp, frozen=True):
    aliases: dict[str, str] = msgspec.field(default_factory=dict)
    is_guess: bool = False


class _Types(msgspec.Struct, frozen=True):
    """Types by dotted path, or in an answer by class. `ignored` fields were already unknown to the writer."""

    enums: list[tuple[str, list[tuple[str, str]]]] = []
    positions: list[tuple[str, list[tuple[str, list[str]]]]] = []
    tables: dict[str, _SentTable] = {}
    is_guess: bool = False
    fields: list[tuple[str, list[str]]] = []
    ignored: list[str] = []


class _SenderTable(msgspec.Struct):
    upgrade: str = ""
    renamed: dict[str, str] = {}


class _Sender(msgspec.Struct):
    """`complete` has the arguments whose rows were sent without their unset fields."""

    id: str = ""
    number: int = 0
    rules: str = ""
    tables: dict[str, _SenderTable] = {}
    types: str = ""
    complete: dict[str, Raw] = {}


def of_arguments(json: bytes, reader: Declared) -> tuple[bytes, Stamp]:
    """Return an object of arguments without its marks, and its stamp."""
    json, written, tables = old_marks.split_arguments(json)
    stamp = _stamp(reader, types := _types(written), msgspec.convert(tables, dict[str, TableStamp]))
    schemas = [*reader.code.stored_schemas.values()]
    renames = {
        pair for each in schemas for pair in each.renames.get(reader.function, ()) if pair[0] not in types.ignored
    }
    return json, replace(stamp, suspects=sorted(renames))


def of_result(json: bytes, reader: Declared, ended_ns: int | None = None) -> tuple[bytes, Stamp]:
    """Return the result of a step, or of a run that has `ended_ns`, without its marks, and its stamp."""
    json, written, marked = old_marks.split_result(json)
    types, tables = _types(written), {} if ended_ns is None else _tables_at(reader.code, ended_ns)
    tables = {**tables, **types.tables, **msgspec.convert(marked, dict[str, TableStamp])}
    return json, _stamp(reader, types, tables, "result")


def of_reply(json: bytes, reader: Declared, stored: Schema) -> tuple[bytes, Stamp]:
    """Return the result in a stored reply without its marks, and its stamp."""
    if old_marks.has_row_marks(json):
        return of_result(json, reader)
    json, number = old_marks.split_reply(json)
    tables = _tables(reader.code, [stored], lambda starts: not starts or starts[0].number > number)
    return json, Stamp(app=AppStamp(tables=tables))


def of_answer(digest: bytes, reader: Declared) -> Stamp:
    """Return the stamp of an answer."""
    stamp = _stamp(reader, types := _types(digest), dict(types.tables), None)
    for name, each in types.tables.items():
        if name in reader.tables:
            stamp.shapes.setdefault(reader.tables[name].row_type.__name__, Shape()).aliases = each.aliases
    return replace(stamp, is_plain=types.is_guess)


def check_answer(digest: bytes, code: AppCode, stored: Schema) -> None:
    """Raise Unconvertible if an answer's rows need an upgrade that is gone."""
    for name, each in _types(digest).tables.items():
        if name in code.tables and not each.is_guess:
            TableChanges("", code.tables[name], each, {}, code, stored).needs_upgrade()


def of_event(source: AppCode, arrived_ns: int, now_ns: int) -> Stamp:
    """Return the stamp of an event. No upgrade has begun while it was unread, so it lacks those since its arrival."""
    schemas = [*source.stored_schemas.values()]
    # A partition on another node may have begun the upgrade before it published the event.
    if any(report.partitions > len(schemas) for each in schemas for report in each.reports.values()):
        return Stamp()
    return Stamp(app=AppStamp(tables=_tables_at(source, arrived_ns, now_ns)))


def of_sender(json: bytes, sender: bytes, reader: Declared) -> tuple[bytes, Stamp, SchemaVersion]:
    """Return a linked call's arguments with all fields of its rows, its stamp, and its sender's version."""
    sent = msgspec.json.decode(sender, type=_Sender)
    tables = {name: TableStamp([each.upgrade]) for name, each in sent.tables.items() if each.upgrade}
    rows = {each.row_type.__name__: name for name, each in reader.tables.items() if name in sent.tables}
    app = AppStamp(rows=rows, tables=tables, renamed={name: each.renamed for name, each in sent.tables.items()})
    stamp = replace(_stamp(reader, _types(sent.types.encode()), {}), app=app)
    complete = msgspec.json.encode(_OBJECT.decode(json) | sent.complete)
    return complete, stamp, SchemaVersion(sent.id, "", sent.number, [sent.rules])


def of_table(stored: TableSchema, reader: Declared, renamed: Mapping[str, str]) -> Stamp:
    """Return the stamp of a table's rows, whose fields are `renamed` since."""
    enums, positions = (
        {
            ".".join([renamed.get(path.split(".")[0], path.split(".")[0]), *path.split(".")[1:]]): each
            for path, each in by_path.items()
        }
        for by_path in (stored.enums, stored.positions)
    )
    return Stamp(shapes=_recorded(reader, ParameterTypes(enums, positions=positions), ""))  # type: ignore[arg-type]


def of_parameters(before: ParameterTypes, reader: Declared, own: Stamp, path: str = "") -> Stamp:
    """Return a value's `own` stamp, completed by the parameters that its function had at the last deploy."""
    shapes = {key: replace(each, defaults={}, optional=[*each.fields]) for key, each in reader.shapes.items()}
    recorded = _recorded(reader, before, path) | own.shapes

    def former(kind: Kind, path: str) -> Kind:
        names = {*before.classes.get(path, ())}
        if type(kind) is not list:
            scalars = names & _SCALAR_NAMES
            return scalars.pop() if kind in _SCALAR_NAMES - names and len(scalars) == 1 else kind
        if kind[0] == "union" and (
            kept := [each for each in kind[1:] if type(each) is list or name_of(each) in names]
        ):
            return ["union", *kept]
        return kind if kind[0] == "literal" else [kind[0], *(former(each, path) for each in kind[1:])]

    for key, at in _places(reader, path).items():
        shape, known = shapes[key], recorded.get(key, Shape())
        inner = [each.rpartition(".")[2] for each in before.classes if "." in each and each.rpartition(".")[0] == at]
        names = [*known.fields] if shape.layout else before.fields.get(name_of(key), inner)
        shape.fields = {
            name: former(shape.fields.get(name), f"{at}.{name}".lstrip(".")) for name in names or shape.fields
        }
        shape.members, shape.optional = known.members or shape.members, [*shape.fields]
    return replace(
        own, root=former(reader.root, path), shapes=shapes, actual=None, app=replace(own.app, is_complete=False)
    )


def placed(
    stamp: Stamp, sender: SchemaVersion, code: AppCode, sent_ns: int | None = None, *, was_unknown: bool = False
) -> Stamp:
    """Return a caller's stamp with the upgrades of the tables for which it declares none. Raises UnknownVersion."""
    schema, tables = code.accepted_schema, dict(stamp.app.tables)
    for name in () if stamp.app.is_complete else {*stamp.app.rows.values()} & code.tables.keys() - tables.keys():
        if schema is None or name not in schema.tables:
            continue
        upgrades = upgrades_of(code.tables[name], schema)
        counts = {len(upgrades)}
        if upgrades and not stamp.app.number:
            counts = _upgrade_counts(sender, code, schema, name, sent_ns, was_unknown=was_unknown)
        if len(counts) != 1:
            raise UnknownVersion(
                f"The app can't tell whether the sender's rows of {name} are from before {upgrades[-1]}."
            )
        tables[name] = TableStamp(upgrades[: counts.pop()])
    return replace(stamp, app=replace(stamp.app, tables=tables))


def untyped_row_problem(data: object, name: str, code: AppCode, stored: Schema, forgotten: Collection[str]) -> str:
    """Return why a deploy may misread an object in a step's result that resembles a row, as a sentence's end."""
    table, own = stored.tables[name], code.tables[name].upgrade_name
    known = upgrades_of(code.tables[name], stored)
    for row, marks in old_marks.marked_objects(data):
        if not (_may_be_row(row, table) if marks is None else isinstance(marks, dict) and name in marks):
            continue
        applied = marks[name].get("applied", []) if marks else table.upgrades
        due = upgrades_after(applied, known)
        if due and not marks:
            return f", which {own} can't reach. Let such runs end first."
        if due and due != [own]:
            return f", which still needs upgrade={due[0]}. Keep it until such runs have ended."
        if lost := row.keys() & {*forgotten}:
            return f" with the field `{min(lost)}`. Keep its `renamed=` until such runs have ended."
    return ""


def _types(json: bytes) -> _Types:
    return msgspec.json.decode(json or b"{}", type=_Types)


def _stamp(reader: Declared, types: _Types, tables: dict[str, TableStamp], path: str | None = "") -> Stamp:
    enums, positions = {at: dict(each) for at, each in types.enums}, {at: dict(each) for at, each in types.positions}
    shapes = _recorded(reader, ParameterTypes(enums, positions=positions), path) if enums or positions else {}
    suspects = [
        pair
        for name, before in types.fields
        if (shape := reader.shapes.get(name))
        for pair in product({*before} - shape.fields.keys(), shape.fields.keys() - {*before})
    ]
    return Stamp(shapes=shapes, app=AppStamp(tables=tables), suspects=suspects)


def _recorded(reader: Declared, types: ParameterTypes, path: str | None) -> dict[str, Shape]:
    """Return the former members and orders of a reader's classes. Without a `path`, their names are their paths."""
    places = (
        {key: each.__qualname__ for key, each in reader.classes.items()} if path is None else _places(reader, path)
    )
    shapes = {}
    for key, at in places.items():
        shape, orders = reader.shapes[key], types.positions.get(at, {})
        # The enums at one path were recorded as one.
        is_alone = sum(each == at and bool(reader.shapes[other].members) for other, each in places.items()) == 1
        if shape.members and at in types.enums and is_alone and types.enums[at] != shape.members:
            shapes[key] = Shape(layout=shape.layout, members=types.enums[at])
        elif shape.members and at in types.enums:
            shapes[key] = shape
        elif shape.layout == "array" and (name_of(key) in orders or len(orders) == 1):
            shapes[key] = Shape(dict.fromkeys(orders.get(name_of(key), [*orders.values()][0])), "array")  # noqa: RUF015
    return shapes


def _places(reader: Declared, root_path: str) -> dict[str, str]:
    """Return the first dotted path of each class in a type."""
    places, pending = dict[str, str](), [(reader.root, root_path)]
    for kind, path in pending:
        if type(kind) is list:
            pending += [(each, path) for each in kind[1:] if kind[0] != "literal"]
        elif kind in reader.shapes and kind not in places:
            places[kind] = path
            # The members of a TypedDict or a named tuple had no paths of their own.
            has_paths = kind == ARGUMENTS or not issubclass(reader.classes.get(kind, tuple), tuple)
            fields = reader.shapes[kind].fields.items()
            pending += [(each, f"{path}.{name}".lstrip(".") if has_paths else path) for name, each in fields]
    return places


def _tables_at(code: AppCode, time_ns: int, until_ns: float = inf) -> dict[str, TableStamp]:
    """Return the upgrades that some partition had begun at a time."""
    schemas = [*code.stored_schemas.values()]
    return _tables(
        code, schemas, lambda starts: time_ns < min((each.time_ns for each in starts), default=0) <= until_ns
    )


def _tables(
    code: AppCode, schemas: list[Schema], is_missed: Callable[[list[UpgradeStart]], bool]
) -> dict[str, TableStamp]:
    tables = {}
    for name, table in code.tables.items():
        stored, applied = [each.tables[name] for each in schemas if name in each.tables], []
        for upgrade in upgrades_of(table, code.accepted_schema or schemas[0]) if stored else ():
            starts = [each.upgrade_starts[upgrade] for each in stored if upgrade in each.upgrade_starts]
            # One that came with its table, or before release 0.5.0, has no start.
            if (not starts and upgrade in stored[0].upgrades) or not is_missed(starts):
                applied.append(upgrade)
        if stored:
            tables[name] = TableStamp(applied)
    return tables


def _upgrade_counts(
    sender: SchemaVersion, code: AppCode, schema: Schema, name: str, sent_ns: int | None, *, was_unknown: bool
) -> set[int]:
    """Return how many of a table's upgrades a sender that declares none may have had."""
    own, total, rules = code.schema_version, len(upgrades_of(code.tables[name], schema)), "".join(sender.rules)
    starts = schema.tables[name].upgrade_starts.values()
    # No sender has removed an upgrade that had not begun.
    begun = total - sum(sent_ns is not None and sent_ns < each.time_ns for each in starts)
    if begun == total and (sender.id, rules) == (own.id, own.rules[0]):
        return {total}
    alike = [each for each in schema.history if each.id == sender.id and each.upgrades.get(name, 0) <= begun]
    if exact := {each.upgrades.get(name, 0) for each in alike if rules in each.rules}:
        return exact
    counts = {each.upgrades.get(name, 0) for each in alike}
    if begun < total:
        return counts or {*range(begun + 1)}
    # The app has never run the sender's code.
    earlier = [each for each in schema.history if each.upgrades.get(name, 0) < total]
    if counts == {total} or all(each.number < sender.number for each in earlier):
        return {total}
    if not counts and rules == own.rules[0] and not any(rules in each.rules for each in earlier):
        return {total}
    is_finished = code.tables[name].upgrade is None and not was_unknown
    return {total} if is_finished and (not counts or total in counts) else set()


def _may_be_row(data: dict[str, Any], table: TableSchema) -> bool:
    stored_key = [table.stored_names.get(each, each) for each in table.key]
    if data.keys().isdisjoint([*table.key, *stored_key, *table.former_names]):
        return False
    required = {field for field, text in table.fields.items() if "." not in field and "required" in text.split()}
    is_known = all(key in table.fields or key in table.former_names or key.startswith("$") for key in data)
    return is_known or (len(required) > 1 and required <= data.keys())
