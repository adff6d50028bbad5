"""The record of the migrations that the data has had, and the checks that each entry of the code is applied.

Promise:    a start is refused if an entry would count as done without being applied: because other code has used its
            number, because it was edited afterwards, or because nothing has its target's name.
Not given:  noticing an edit from before the first start on a schema of release 0.9.0, which has only the number.
Checked by: tests/app/database/evolution/test_edited_migrations.py
"""

from collections.abc import Iterator, Sequence

from ropewalk.app.callables.calls.contracts import listed_in
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution.chain import Migration, name_after
from ropewalk.app.database.evolution.rows import number_in, row_type
from ropewalk.app.database.evolution.shapes import name_of, names_in
from ropewalk.app.database.evolution.stamps import decoded
from ropewalk.app.database.rows.arguments.codecs import to_json
from ropewalk.app.database.rows.tables.fingerprints import class_names
from ropewalk.app.database.store.schema import AppliedMigration, Schema
from ropewalk.app.state_machine.deploys.schema_history import way_back
from ropewalk.core.codec import checksum


def applied_with(stored: Schema, code: Registry) -> dict[int, AppliedMigration]:
    """Return `Schema.applied` after this code has led."""
    applied = {}
    for entry in code.chain.entries:
        before = stored.applied.get(entry.number, AppliedMigration(entry.target, []))
        versions = [*dict.fromkeys([*before.versions, _version_of(entry, code)])]
        # A correction may end the failures of one partition before it has reached another.
        has_failed = before.has_failed or (bool(stored.reports) and _has_failing_rows(stored, code, entry))
        applied[entry.number] = AppliedMigration(entry.target, versions, has_failed)
    return applied


def edited_entries(stored: Schema, code: Registry) -> Iterator[str]:
    """Yield a reason for each entry that differs from the one that the data has had under its number."""
    for entry in code.chain.entries:
        if (applied := stored.applied.get(entry.number)) is None:
            continue
        options, body = _version_of(entry, code)
        bodies = [each for other, each in applied.versions if other == options]
        if body in bodies or (bodies and "" in (body, *bodies)):
            continue
        if bodies and code.chain.bodies[entry.number].matches(bodies):
            continue
        remedy = f"Restore that entry, and append your change as migration {code.chain.number + 1}."
        had = f"The data has had migration {entry.number}"
        if entry.target != applied.target:
            yield f"{had} for {applied.target}, so this one for {entry.target} would never be applied. {remedy}"
        elif applied.has_failed or _has_failing_rows(stored, code, entry):
            continue
        elif not bodies:
            yield f"{had} of {entry.target} with other options, so these would never be applied. {remedy}"
        elif code.schema_version.number <= stored.history[-1].number:
            yield (
                f"{had} of {entry.target} with another `convert`, so this one would never be applied. {remedy} "
                f"If the values that are converted already are right, keep your edit, and use {way_back(stored)}."
            )


def unknown_targets(stored: Schema, code: Registry) -> Iterator[str]:
    """Yield a reason for each new entry whose target is no class or function, now or in the stored schema."""
    if not (new := [each for each in code.chain.entries if each.number > stored.migration and stored.history]):
        return
    known = _declared_names(stored, code)
    for at, entry in enumerate(new):
        names = {entry.target, name_after(entry.target, new[at:])}
        # Events, signals and the results of plain steps may have any class.
        if names.isdisjoint(known) and names.isdisjoint(_loaded_classes()):
            yield (
                f"Migration {entry.number} names {entry.target}, but the app has no class or function of that name, "
                "so it would convert nothing. Correct the name, or import the class. If you have deleted it, use "
                f"App(…, dropped=[{entry.target!r}])."
            )
        elif former := _stored_name(stored, code, new[:at], new[at:]):
            yield (
                f"Migration {entry.number} names {entry.target}, but its rows are stored as {former}, so it would "
                f'convert nothing. Write Migration({entry.number}, "{former}", name="{entry.target}", …).'
            )


def _stored_name(stored: Schema, code: Registry, earlier: Sequence[Migration], later: Sequence[Migration]) -> str:
    """Return the name in stored rows of the first `later` entry's target, if that class was renamed without one."""
    target = later[0].target
    for name, table in stored.tables.items():
        if name not in code.tables or not table.newest.stamp:
            continue
        stamp, row_class = decoded(table.newest.stamp, start=0), code.tables[name].row_type
        if target in {name_after(each, earlier) for each in names_in(stamp.shapes)}:
            continue
        places = [([name_of(stamp.root)], [name_of(row_class.__name__)])]
        # An earlier function may put another class into a field.
        if not any(each.convert for each in earlier):
            own = class_names(code.tables[name].codec)
            places += [(each, own.get(path, [])) for path, each in table.newest.classes.items()]
        for before, now in places:
            classes = [each for each in before if each in stamp.shapes]
            gone = [each for each in classes if name_after(each, [*earlier, *later]) not in now]
            if gone and name_after(target, later) in now:
                return name_after(gone[0], earlier)
    return ""


def _version_of(entry: Migration, code: Registry) -> tuple[str, str]:
    """Return the checksums of an entry's options and function. `changes` decides no value, and is left out."""
    body = code.chain.bodies.get(entry.number)
    options = [entry.target, entry.name, sorted(entry.renamed.items()), sorted(entry.dropped), body is not None]
    return checksum(to_json(options)).hex(), "" if body is None else body.checksum


def _has_failing_rows(stored: Schema, code: Registry, entry: Migration) -> bool:
    """Return True if a pass has met rows that it can't convert, and which may still need an entry."""
    for name, table in stored.tables.items():
        if name not in code.tables or (backfill := table.backfill) is None:
            continue
        reports = [each.tables[name] for each in stored.reports.values() if name in each.tables]
        fails_elsewhere = any(each.has_backfill and not each.is_in_pass for each in reports)
        is_due = any(each.stamp and number_in(each.stamp) < entry.number for each in (*backfill.earlier, backfill))
        fails_here = is_due and any(not each.indexes for each in backfill.obstacles)
        rows = row_type(code, name)
        if (fails_here or fails_elsewhere) and (rows.has_any or entry in code.chain.concerning(rows.names)):
            return True
    return False


def _declared_names(stored: Schema, code: Registry) -> set[str]:
    """Return the classes and functions in the tables and signatures of the code and of the stored schema."""
    names = {*code.dropped, *(each.rpartition(":")[2] for each in stored.commands)}
    for table in (each.newest for each in stored.tables.values()):
        names.update(*table.classes.values(), names_in(decoded(table.stamp, start=0).shapes) if table.stamp else ())
    for function, contracts in listed_in(stored.contracts).items():
        names.update([function], *(names_in(each.arguments.shapes | each.result.shapes) for each in contracts))
    names.update(*(row_type(code, name).names for name in code.tables))
    names.update(*(each.arguments.declared.names | each.results.declared.names for each in code.functions.values()))
    return names


def _loaded_classes() -> set[str]:
    """Return the names of this process's classes, except Ropewalk's own."""
    classes, pending = dict[int, type](), [object]
    while pending:
        subclasses = {id(each): each for each in type.__subclasses__(pending.pop()) if id(each) not in classes}
        classes |= subclasses
        pending += subclasses.values()
    return {each.__name__ for each in classes.values() if not str(each.__module__).startswith("ropewalk.")}
