"""The read-only tables that a system declares for `ropewalk sql` and `ropewalk mirror`.

    from ropewalk.core import items_with_prefix
    from ropewalk.runtime import SystemSnapshot, SystemTable, SystemTables

    class Loan(NamedTuple):
        book: str
        due: date

    def loans(snapshot: SystemSnapshot) -> Iterator[Loan]:
        for state in snapshot.states("library"):
            for _, loan in items_with_prefix(state, "loan/"):
                yield Loan(loan.book, loan.due)

    TABLES = SystemTables([library], [SystemTable("loans", Loan, key=["book"], reads=["library"], rows=loans)])

A plug-in names its tables with `System(tables="library.tables:TABLES")`. The functions run in the command's process,
on machines that are loaded from the nodes' snapshots.

Checked by: tests/app/data_tools/sql/test_system_mirror.py
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Annotated, Any, NamedTuple, cast

from ropewalk.core.keyed import KeyedMachine, state_of
from ropewalk.core.machine import Machine
from ropewalk.runtime.service.service import Service
from ropewalk.storage.ports.segment_store import SegmentStore

WideInt = Annotated[int, "wide"]
"""The type of a column whose integers may need over 64 bits."""


class SystemSnapshot(NamedTuple):
    """A system at one moment: each service's machines and their segment stores, in the order of its partitions."""

    machines: Mapping[str, Sequence[Machine]]
    shelves: Mapping[str, Sequence[SegmentStore]]

    def states(self, service: str) -> list[Mapping[str, Any]]:
        """Return the state of each partition of a keyed service."""
        return [state_of(cast("KeyedMachine[Any, Any, Any]", each)) for each in self.machines[service]]


class SystemTable(NamedTuple):
    """A table of a system.

    - `row` is a NamedTuple whose fields are the columns. Their types are `str`, `int`, `WideInt`, `float`, `bool`,
      `date`, `datetime` with a zone, or a list or dict for JSON, each with or without None.
    - `key` names the columns of the primary key, which are never None.
    - `reads` names the services that `rows` needs. A node that doesn't run all of them lacks the table.
    - `rows` yields all rows.
    - `indexes` names columns that get an index, and `private` those that are left out without `--private`.
    - `version` returns bytes that change whenever the rows do. By default, any new record in `reads` is a change.
    - `added`, for a table whose rows never change, returns those that are newer than a `version`. It returns None
      if the snapshot doesn't have that version's rows.
    """

    name: str
    row: type
    key: Sequence[str]
    reads: Sequence[str]
    rows: Callable[[SystemSnapshot], Iterable[Sequence[Any]]]
    indexes: Collection[str] = ()
    private: Collection[str] = ()
    version: Callable[[SystemSnapshot], bytes] | None = None
    added: Callable[[SystemSnapshot, bytes], Iterable[Sequence[Any]] | None] | None = None


class SystemTables(NamedTuple):
    """A system's tables, and the services that they read. The data decides each service's number of partitions.

    Blobs whose names begin with one of `cached_blobs` stay in the user's cache folder, and are downloaded only once.
    They must have no private data.
    """

    services: Sequence[Service]
    tables: Sequence[SystemTable]
    cached_blobs: tuple[str, ...] = ()
