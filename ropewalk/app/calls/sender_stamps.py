"""The version of the code that wrote a call to a link's outbox, which no deploy check sees.

A sender has no replica, so it knows only the `upgrade` that it declares. Code without one is from before an upgrade,
or from after its removal. The schema's history tells them apart, and a call that it can't place is refused.

Promise:    upgraded arguments are validated like those of any remote caller.
Checked by: tests/app/link/test_sender_stamps.py
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec
from msgspec import Raw

from ropewalk.app.calls.arguments import Arguments
from ropewalk.app.errors import Refuse
from ropewalk.app.rows.codecs import INVALID, Codec
from ropewalk.app.rows.forms import same
from ropewalk.app.rows.origins import all_rows
from ropewalk.app.store.schema import TableSchema
from ropewalk.app.transactions.row_copies import AppTables, is_sent_as_stored
from ropewalk.app.transactions.transaction import Transaction
from ropewalk.errors import described

UNKNOWN_VERSION: Final = "unknown_row_version"

_COMPLETE_BYTES_MAX: Final = 65_536
"""A larger argument is not repeated with its unset fields, since that counts towards the call's size limit."""

_OBJECT: Final = msgspec.json.Decoder(dict[str, Raw])


class _SenderTable(msgspec.Struct, omit_defaults=True):
    upgrade: str = ""
    renamed: dict[str, str] = {}
    is_stored_form: bool = True


class SenderStamp(msgspec.Struct, omit_defaults=True):
    """A sender's `SchemaVersion`, the tables that have rows in its call, and its `TypeStamp`."""

    id: str = ""
    number: int = 0
    rules: str = ""
    tables: dict[str, _SenderTable] = {}
    types: str = ""
    complete: dict[str, Raw] = {}
    """The arguments whose rows were sent without some fields, as an upgrade needs them."""


def sender_stamp(
    arguments: Arguments, codecs: Mapping[str, Codec], code: AppTables, json: bytes
) -> SenderStamp | None:
    """Return this code's stamp for the arguments that it sends, or None if they need none."""
    stamp = SenderStamp(types=arguments.types.json.decode())
    if any(each.classes for each in codecs.values()) and (tables := arguments.rows.tables.values()):
        given = _OBJECT.decode(json)
        for name, value in arguments.decode(json).items():
            rows = [(row, table) for row in all_rows(value) for table in tables if type(row) is table.row_type]
            whole = _lossless_json(codecs[name], value) if rows else b""
            if whole and whole != bytes(given[name]):
                # Other models must keep their unset fields.
                classes = {*map(type, value if type(value) in (list, tuple) else [value])}
                if len(whole) <= _COMPLETE_BYTES_MAX and classes <= {each.row_type for each in tables}:
                    stamp.complete[name] = Raw(whole)
                else:
                    whole = b""
            for row, table in rows:
                sent = stamp.tables.setdefault(table.name, _SenderTable(table.upgrade_name, dict(table.renamed)))
                sent.is_stored_form &= bool(whole) and is_sent_as_stored(row, table)
    if stamp.tables:
        # It parses source files, which a deploy may have replaced. The version is then unknown.
        with suppress(Exception):
            version = code.schema_version
            stamp.id, stamp.number, stamp.rules = version.id, version.number, version.rules[0]
    return stamp if stamp.tables or stamp.types else None


def missed_by_sender(
    stamp: SenderStamp, code: AppTables, transaction: Transaction, sent_ns: int | None, *, was_unknown: bool
) -> dict[str, list[str]]:
    """Return the upgrades that a sender's rows lack, by table. Raises Refuse if they are newer, or may be."""
    missed = {}
    for name, sent in stamp.tables.items():
        if (table := code.tables.get(name)) is None:
            continue
        stored = transaction.tables[table].schema
        if sent.upgrade not in ("", *stored.upgrades) or any(
            old in table.fields and new not in table.fields and not {old, new} & table.renamed.keys()
            for old, new in sent.renamed.items()
        ):
            detail = f"The sender has a migration of {name} that the app lacks. Deploy its code, and retry the call."
            raise Refuse("invalid_argument", detail, 422)
        if sent.upgrade:
            missed[name] = stored.upgrades[stored.upgrades.index(sent.upgrade) + 1 :]
        elif stored.upgrades:
            counts = _upgrade_counts(stamp, code, name, stored, sent_ns, was_unknown=was_unknown)
            if len(counts) != 1:
                raise Refuse(
                    UNKNOWN_VERSION,
                    f"The app can't tell whether the sender's rows of {name} are from before {stored.upgrades[-1]}. "
                    "If the sender's code is newer, deploy it and retry the call. Otherwise send the call again.",
                    422,
                )
            missed[name] = stored.upgrades[counts.pop() :]
    return {name: upgrades for name, upgrades in missed.items() if upgrades}


def accept_stamped(
    arguments: Arguments, codecs: Mapping[str, Codec], json: bytes, stamp: SenderStamp, missed: dict[str, list[str]]
) -> tuple[bytes, dict[str, Any]]:
    """Do as `Arguments.accept` does, after the `missed` upgrades. Raises Refuse if a value would be misread."""
    upgraded = {name: table.row_type for name, table in arguments.rows.tables.items() if name in missed}
    try:
        for name in upgraded:
            if not stamp.tables[name].is_stored_form:
                raise ValueError(f"The JSON of its rows of {name} differs from their stored form")
        if upgraded:
            json = msgspec.json.encode(_OBJECT.decode(json) | stamp.complete)
        if stamp.tables:
            json = arguments.rows.caught_up(json, missed, lambda each: arguments.accept(each, is_stored=False)[1])
    except (LookupError, AttributeError, *INVALID) as error:
        raise Refuse("invalid_argument", f"The call can't be migrated: {described(error)}.", 422) from error
    json, values = arguments.accept(json, is_stored=True)
    for name, value in values.items() if upgraded else ():
        if any(type(row) in upgraded.values() for row in all_rows(value)) and not _lossless_json(codecs[name], value):
            raise Refuse("invalid_argument", f"Validators would change the upgraded rows in `{name}` again.", 422)
    arguments.types.check(stamp.types.encode(), values, upgraded.values())
    return json, values


def _lossless_json(codec: Codec, value: object) -> bytes:
    with suppress(*INVALID):
        if same(codec.load(json := codec.dump(value)), value):
            return json
    return b""


def _upgrade_counts(
    stamp: SenderStamp, code: AppTables, name: str, stored: TableSchema, sent_ns: int | None, *, was_unknown: bool
) -> set[int]:
    """Return how many of a table's upgrades a sender that declares none may have had."""
    own, total = code.schema_version, len(stored.upgrades)
    history = code.accepted_schema.history if code.accepted_schema else []
    # No sender has removed an upgrade that had not begun.
    begun = total - sum(sent_ns is not None and sent_ns < each.time_ns for each in stored.upgrade_starts.values())
    if begun == total and (stamp.id, stamp.rules) == (own.id, own.rules[0]):
        return {total}
    alike = [each for each in history if each.id == stamp.id and each.upgrades.get(name, 0) <= begun]
    if exact := {each.upgrades.get(name, 0) for each in alike if stamp.rules in each.rules}:
        return exact
    counts = {each.upgrades.get(name, 0) for each in alike}
    if begun < total:
        return counts or {*range(begun + 1)}
    # The app has never run the sender's code.
    earlier = [each for each in history if each.upgrades.get(name, 0) < total]
    if counts == {total} or all(each.number < stamp.number for each in earlier):
        return {total}
    if not counts and stamp.rules == own.rules[0] and not any(stamp.rules in each.rules for each in earlier):
        return {total}
    is_finished = code.tables[name].upgrade is None and not was_unknown
    return {total} if is_finished and (not counts or total in counts) else set()
