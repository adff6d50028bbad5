"""The page on the systems' SQL tables, from their declarations and the docstrings of their rows.

Checked by: tests/manual/test_docs.py
"""

from collections.abc import Iterable
from datetime import datetime
from types import ModuleType, NoneType, UnionType
from typing import Any, Final, Union, get_args, get_origin, get_type_hints

from ropewalk.runtime import SystemTable
from ropewalk.runtime.service import system_tables
from ropewalk.systems.commerce import tables as commerce
from ropewalk.systems.logistics import tables as logistics
from ropewalk.systems.payments import tables as payments
from tools.reference.markdown import details, prose, table

_INTRODUCTION: Final = """\
# SQL tables of payments, commerce and logistics

[`ropewalk sql` and mirrors](../systems/systems.md#sql-reports) have these tables for a system. Times are in UTC, and
a private column exists only with `--private`. PostgreSQL has all amounts exactly. SQLite has those below 2^63
exactly, and `ropewalk sql` [restores the digits](data.md#columns) of larger ones.

An app has no SQL tables of its jobs and runs. Use `ropewalk job list`, or [`runs`](workflows.md#list-runs).
"""

_REFRESHES: Final = """\
## Refreshes

A refresh downloads the snapshots of the services that have tables, and commits all tables in one transaction. They
show one moment, with everything that was acknowledged before the refresh. `select as_of from _ropewalk_mirror` gives
that moment. Monitor it, since a system's `/health` doesn't warn of a stopped mirror.

- Both commands need the permission `backup`, and must be of the nodes' release or a newer one. If an app runs on the
  same node, name the system: `--app payments`.
- Only transfers are incremental. Any other table that may have changed is read whole. So with many accounts, ACH
  entries, orders or shipments, choose a longer `--every`.
- Data that is deleted, erased or expired leaves the mirror too.
- If the system was restored to before the mirror's moment, or has other data, the refresh is refused.
  `--once --replace` overwrites the mirror.
- `ropewalk mirror` keeps the ledger's files in `~/.cache/ropewalk/sql`, or under `XDG_CACHE_HOME`. During a refresh,
  that folder also has all other downloaded data, including private fields. You can delete it.
"""

_TYPES: Final = {str: "text", int: "integer", bool: "boolean", datetime: "time", list: "JSON", dict: "JSON"}
"""The words for the types of columns, where they differ from Python's."""


def system_tables_page() -> str:
    """Return the text of the page."""
    own = (
        f"## Tables of your own system\n\n{details(system_tables)}\n"
        f"`SystemTable` takes these arguments:\n\n{details(SystemTable)}"
    )
    systems = [_system("Payments", payments), _system("Commerce", commerce), _system("Logistics", logistics)]
    return "\n".join([_INTRODUCTION, *systems, _REFRESHES, own])


def _system(title: str, module: ModuleType) -> str:
    return "\n".join([f"## {title}\n", details(module), *map(_table, module.TABLES.tables)])


def _table(declared: SystemTable) -> str:
    by_type: dict[str, list[str]] = {}
    for name, hint in get_type_hints(declared.row).items():
        by_type.setdefault(_type(hint), []).append(name)
    facts = f"Key: {_names(declared.key)}."
    if declared.private:
        facts += f" Private: {_names(declared.private)}."
    columns = table(("type", "columns"), [(kind, _names(names)) for kind, names in by_type.items()])
    summary = prose(declared.row).partition("\n\n")[0].strip()
    return "\n".join(
        filter(None, [f"### `{declared.name}`\n", f"{summary} {facts}\n", columns, details(declared.row)])
    )


def _type(hint: Any) -> str:
    if get_origin(hint) in (UnionType, Union):
        [kind] = [each for each in get_args(hint) if each is not NoneType]
        return f"{_type(kind)} or NULL"
    kind = get_origin(hint) or hint
    return str(_TYPES.get(kind, kind.__name__))


def _names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)
