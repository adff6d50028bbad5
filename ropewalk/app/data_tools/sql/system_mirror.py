"""A system's tables in a SQL database, refreshed from its snapshots.

A system's log has commands, not rows, so a refresh loads the machines and asks each table for its rows:

    its version is the same     ──► nothing
    its rows never change       ──► the new rows are inserted
    otherwise                   ──► all rows are staged, and the differences applied

Promise:    a refresh is one transaction, so all tables show one consistent cut, whatever interrupts it.
Checked by: tests/app/data_tools/sql/test_system_mirror.py, tests/systems/test_sql.py
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib.metadata import version
from itertools import islice
from pathlib import Path
from typing import Any, Final

import msgspec

from ropewalk.app.data_tools.sql.changes import ChangeReader, LogPositions
from ropewalk.app.data_tools.sql.layout import STATUS, VALUES, VALUES_LAYOUT, ColumnType, SqlLayout
from ropewalk.app.data_tools.sql.staging import publish_staged, staging_name
from ropewalk.app.data_tools.sql.status import OtherApp, store_state, stored_states, unreadable_state
from ropewalk.app.data_tools.sql.system_rows import SystemRowConverter
from ropewalk.app.data_tools.sql.system_snapshots import SnapshotLoader, open_loader
from ropewalk.app.data_tools.sql.target import OtherMirror, SqlTarget, Unguarded
from ropewalk.app.data_tools.sql.values import ValueNotes, rounding_note
from ropewalk.core.codec import checksum, encode_value
from ropewalk.errors import Damaged, Rejected, sentence
from ropewalk.runtime.service.system_tables import SystemSnapshot, SystemTable, SystemTables
from ropewalk.storage.local.files import FolderInUse
from ropewalk.storage.local.identity import DataIdentity
from ropewalk.storage.transfer.backup_format import Head, SnapshotsRequest, positions_of

_FORMAT: Final = 1

_BATCH_ROWS: Final = 4_096
"""The rows that are converted and written together. It bounds memory."""


class _Tables(msgspec.Struct):
    layouts: dict[str, SqlLayout] = {}
    notes: dict[str, ValueNotes] = {}
    versions: dict[str, bytes] = {}
    positions: LogPositions = {}
    time_ns: int = 0
    identities: Mapping[str, DataIdentity] = {}


class _State(msgspec.Struct):
    """The stored state. `mirror_tables` reads `live` as it reads that of an app's mirror."""

    format: int
    system: str
    live: _Tables = msgspec.field(default_factory=_Tables)


class SystemMirror:
    """One system's mirror in an open target, with its blobs in `cache`. The other arguments are `SqlMirror`'s."""

    def __init__(
        self,
        reader: ChangeReader,
        target: SqlTarget,
        name: str,
        system: SystemTables,
        cache: Path,
        *,
        with_private: bool = False,
        replaces: bool = False,
        refuses_edits: bool = False,
        on_news: Callable[[str], None] = lambda _: None,
        on_progress: Callable[[str, int, int | None], None] = lambda *_: None,
    ) -> None:
        self.app = name
        self._reader = reader
        self._target = target
        self._system = system
        self._cache = cache
        self._replaces = replaces
        self._refuses_edits = refuses_edits
        self._on_news = on_news
        self._on_progress = on_progress
        self._converters = {
            table.name: SystemRowConverter(table, target, with_private=with_private) for table in system.tables
        }
        self._may_guard = True
        self._encoded = stored_states(target)
        self._live = self._stored_tables()

    @property
    def time_ns(self) -> int:
        """The moment that the tables show."""
        return self._live.time_ns

    @property
    def tables(self) -> list[str]:
        """The names of the mirrored tables."""
        return sorted(self._live.layouts)

    def rounded_values(self) -> str:
        """Return a message about the columns in which SQLite has rounded a number, or an empty text."""
        return rounding_note(self._live.layouts, self._live.notes)

    def refresh(self) -> None:
        """Bring the tables up to date with all that the system acknowledged before this call."""
        try:
            with open_loader(self._cache, self._system) as loader:
                try:
                    self._refresh(loader)
                except Damaged:
                    if not loader.drop_damaged():
                        raise
                    self._refresh(loader)
        except FolderInUse:
            raise OtherMirror(self._target.place) from None

    def _refresh(self, loader: SnapshotLoader) -> None:
        head, snapshot = self._download(loader, self._live.positions)
        tables = self._tables_in(head)
        with self._target.transaction():
            if stored_states(self._target) != self._encoded:
                raise OtherMirror(self._target.place)
            intact = self._intact_tables()
            if snapshot is None and intact == self._live.layouts.keys() == {table.name for table in tables}:
                live = msgspec.structs.replace(self._live, time_ns=head.time_ns, identities=head.identities)
            else:
                while snapshot is None:
                    head, snapshot = self._download(loader, {})
                live = self._write_tables(head, snapshot, intact)
            encoded = msgspec.json.encode(_State(_FORMAT, self.app, live)).decode()
            store_state(self._target, self.app, live.time_ns, encoded, is_first=not self._encoded)
        self._live = live
        self._encoded = [encoded]

    def _download(self, loader: SnapshotLoader, since: LogPositions) -> tuple[Head, SystemSnapshot | None]:
        """Return the present moment, and the machines unless their logs still end at `since`."""
        request = SnapshotsRequest([each.name for each in self._system.services], since, loader.omit)
        with self._reader.read_snapshots(request) as download:
            head = download.head
            if not self._replaces and self._is_other_data(head):
                raise self._other_history()
            if head.is_step:
                return head, None
            try:
                return head, loader.load(head, download.frames)
            except Damaged as error:
                if head.release == version("ropewalk"):
                    raise
                raise Damaged(f"{sentence(error)} The node runs Ropewalk {head.release}: use that.") from error

    def _is_other_data(self, head: Head) -> bool:
        """Return True unless a header is of the mirrored data, or of a resumed copy that continues it."""
        mirrored = self._live.identities
        if head.is_held and self._live.layouts and mirrored != head.identities:
            return True
        pairs = [(mirrored[name], each) for name, each in head.identities.items() if name in mirrored]
        has_changed = any(old.id != new.id or (head.restart and old != new) for old, new in pairs)
        return has_changed or head.restart == "diverged"

    def _tables_in(self, head: Head) -> list[SystemTable]:
        services = {at.service for at in head.partitions.values()}
        tables = [table for table in self._system.tables if services.issuperset(table.reads)]
        if not tables:
            needed = " or ".join(dict.fromkeys(" and ".join(table.reads) for table in self._system.tables))
            raise Rejected(f"{self._reader.place} has no tables of {self.app}. Use a node that runs {needed}.")
        return tables

    def _intact_tables(self) -> set[str]:
        """Return the tables that still have the last refresh's rows, and the wanted columns."""
        layouts = {name: each for name, each in self._live.layouts.items() if self._target.has_table(name)}
        if self._replaces or not layouts or not self._target.has_table(VALUES):
            return set()
        if self._guard(layouts):
            self._on_news("Another program may have written to the mirror. The tables will be copied again.")
            return set()
        return {name for name, converter in self._converters.items() if layouts.get(name) == converter.layout}

    def _write_tables(self, head: Head, snapshot: SystemSnapshot, intact: set[str]) -> _Tables:
        target = self._target
        old = self._live
        new = _Tables(positions=positions_of(head), time_ns=head.time_ns, identities=head.identities)
        staged: dict[str, SqlLayout] = {}
        additions: dict[str, Iterable[Sequence[Any]]] = {}
        if not target.has_table(VALUES):
            target.create(VALUES, VALUES_LAYOUT)
        for table in self._tables_in(head):
            name = table.name
            layout = new.layouts[name] = self._converters[name].layout
            new.versions[name] = _version_of(table, head, snapshot)
            if name in intact and new.versions[name] == old.versions[name]:
                continue
            # A split moves rows to other partitions.
            if name in intact and table.added and old.positions.keys() == new.positions.keys():
                if (added := table.added(snapshot, old.versions[name])) is None:
                    raise self._other_history()
                additions[name] = added
                continue
            target.has_table(name)
            target.execute(f"DELETE FROM {VALUES} WHERE table_name = {target.parameter}", name)
            target.create(staging_name(name), layout)
            self._write_rows(name, staging_name(name), table.rows(snapshot))
            staged[name] = layout
        replaced = {name: each for name, each in old.layouts.items() if name in staged or name not in new.layouts}
        publish_staged(target, replaced, staged, self._on_progress, before_merge=lambda: self._guard(new.layouts))
        for name, rows in additions.items():
            self._write_rows(name, name, rows)
        new.notes = {name: self._notes_of(name, layout) for name, layout in new.layouts.items()}
        return new

    def _write_rows(self, name: str, into: str, rows: Iterable[Sequence[Any]]) -> None:
        converter = self._converters[name]
        remaining = iter(rows)
        count = 0
        while batch := list(islice(remaining, _BATCH_ROWS)):
            converted, originals = converter.convert(batch)
            self._target.upsert(into, converter.layout, converted)
            if originals:
                self._target.upsert(VALUES, VALUES_LAYOUT, originals)
            count += len(batch)
            self._on_progress(f"Copying {name}", count, None)

    def _notes_of(self, name: str, layout: SqlLayout) -> ValueNotes:
        if self._target.is_typed:
            return ValueNotes()
        original = f"SELECT 1 FROM {VALUES} WHERE table_name = ? AND column_name = ? LIMIT 1"
        return ValueNotes(
            with_originals={column for column in layout.columns if self._target.execute(original, name, column)},
            has_zones={column: True for column, kind in layout.columns.items() if kind is ColumnType.DATETIME},
        )

    def _guard(self, layouts: dict[str, SqlLayout]) -> bool:
        """Guard tables against other programs' writes. Return True if there may have been any."""
        if not self._may_guard:
            return False
        try:
            was_unguarded = self._target.guard(self.app, layouts, layouts if self._refuses_edits else ())
        except Unguarded as error:
            self._may_guard = False
            self._on_news(str(error))
            return False
        return self._target.take_edits() or was_unguarded

    def _other_history(self) -> OtherApp:
        return OtherApp(
            f"{self._target.place} mirrors another history of {self.app}: the data of {self._reader.place} was "
            "restored, copied or replaced. Nothing was changed. Check the URL. To overwrite the mirror, run with "
            "--once --replace."
        )

    def _stored_tables(self) -> _Tables:
        if not self._target.has_table(STATUS):
            return _Tables()
        try:
            [encoded] = self._encoded
            members = msgspec.json.decode(encoded, type=dict[str, Any])
            if members.get("system") != self.app:
                other = members.get("system") or f"the app {members.get('app')}"
                raise OtherApp(
                    f"{self._target.place} mirrors {other}, not the system {self.app}. Nothing was changed. Use "
                    "another database or schema."
                )
            state = msgspec.json.decode(encoded, type=_State)
        except (ValueError, TypeError) as error:
            raise unreadable_state(self._target) from error
        if state.format > _FORMAT:
            raise unreadable_state(self._target)
        return state.live


def _version_of(table: SystemTable, head: Head, snapshot: SystemSnapshot) -> bytes:
    if table.version is not None:
        return table.version(snapshot)
    ends = sorted(each for each in positions_of(head).items() if head.partitions[each[0]].service in table.reads)
    return checksum(encode_value(ends))
