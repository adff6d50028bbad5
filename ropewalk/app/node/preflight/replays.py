"""The check of `ropewalk workflow check` on a copy of an app's journal. Its findings refuse no start.

Checked by: tests/app/node/preflight/test_preflight.py
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextvars import copy_context
from functools import partial

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.limits import CONFLICTS_MAX
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.node.background.steps import definitions_of
from ropewalk.app.node.preflight.jobs import entries_of, unended_runs
from ropewalk.console.masking import is_hidden, masked_text
from ropewalk.coordination.workflows.misfits import misfit_of, replay_warnings
from ropewalk.core.machine import Machine


def replay_findings(
    code: Registry, journal: Sequence[Machine], schema: Schema, *, with_samples: bool = False
) -> Iterator[str]:
    """Name the unfinished runs that would get stuck, grouped by their reason, and then yield the warnings."""
    workflows, changed, varying = definitions_of(code), Counter[str](), Counter[str]()
    newer = tuple(each for each in schema.releases if code.is_newer(each, schema))
    # Runs wait as expected during a rollback. New code may be meant to continue them, so it gets a finding.
    expected = newer if code.release in schema.releases else ()
    samples: dict[str, str] | None = {} if with_samples else None
    private = code.private_names.union(*(table.private_names for table in code.tables.values()))
    check = partial(misfit_of, is_private=partial(is_hidden, private))
    stuck: dict[str, list[str]] = {}
    dropped = Counter[str]()
    for run in unended_runs(journal, with_stuck=True):
        if run.workflow in code.dropped:
            dropped[run.workflow] += 1
        elif workflow := workflows.get(run.workflow):
            entries = [*entries_of(journal, run.id)]
            if reason := copy_context().run(check, workflow, run.id, entries, changed, varying, expected, samples):
                waits = newer != expected and not copy_context().run(
                    check, workflow, run.id, entries, None, None, newer
                )
                outcome = "wait for the release that was rolled back" if waits else "get stuck"
                stuck.setdefault(f"would {outcome}. {reason}", []).append(run.id)
    for name, count in sorted(dropped.items()):
        yield (
            f"The dropped workflow {name} has {count:,} unfinished run{'s' * (count > 1)}, which would be stuck with "
            "no step undone. To undo them, cancel them before the deploy."
        )
    for finding, (first, *others) in list(stuck.items())[:CONFLICTS_MAX]:
        yield f"The run {first}{f' and {len(others):,} more' if others else ''} {finding}"
    if len(stuck) > CONFLICTS_MAX:
        yield "More runs would get stuck. `ropewalk workflow check` lists all."
    yield from map(masked_text, replay_warnings(changed, varying, samples))
