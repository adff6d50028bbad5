"""The check that code matches a run, by replaying its journal without calling any step.

Checked by: tests/coordination/workflows/test_cli.py
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal
from typing import Final

from ropewalk.coordination.workflows.flow import Call, Do
from ropewalk.coordination.workflows.replay import Workflow, replayed
from ropewalk.coordination.workflows.state import Entry
from ropewalk.core.signatures import signature_of

_WARNINGS_MAX: Final = 20


def misfit_of(
    workflow: Workflow,
    id_: str,
    journal: Iterable[Entry],
    changed: Counter[str] | None,
    varying: Counter[str] | None,
    newer: tuple[bytes, ...] = (),
    samples: dict[str, str] | None = None,
    is_private: Callable[[str], bool] = lambda _: True,
) -> str:
    """Return why a workflow doesn't match a journal (oldest entry first), or an empty string.

    `changed` counts the steps whose other arguments are accepted, because they may derive from a migrated row.
    `varying` counts the fields that have another value at each replay. A run may wait for the `newer` releases.
    `samples` gets one run's new arguments for each changed step. A journal has only a checksum of the old ones.
    An argument is left out of them if its name `is_private`.
    """
    replay = replayed(id_, workflow, journal, newer)
    replay.check_changes()
    replay.check_new_steps()
    replay.close()
    if replay.is_declined and newer:
        return ""
    if varying is not None:
        varying.update(replay.varying_fields)
    if changed is not None:
        changed.update(f"{step} of {workflow.name}" for step in replay.changed_steps)
    for step in replay.changed_steps:
        if samples is not None and isinstance(what := replay.asked[step].what, Do):
            shown = ", ".join(_shown_arguments(what, is_private))
            samples.setdefault(f"{step} of {workflow.name}", f" In {id_} they would be ({shown}).")
    return replay.misfit or next((each.lost_undo for each in replay.to_undo() if each.lost_undo), "")


def _shown_arguments(step: Do, is_private: Callable[[str], bool]) -> Iterator[str]:
    """Yield the text of each argument. One without a known name counts as private."""
    function = step.function.source if isinstance(step.function, Call) else step.function
    try:
        parameters = signature_of(function).parameters if function else {}
    except TypeError, ValueError:
        parameters = {}
    names = [name for name, each in parameters.items() if each.kind < each.VAR_POSITIONAL]
    for at, argument in enumerate(step.args):
        yield "…" if at >= len(names) or is_private(names[at]) else _shown(argument)
    for name, argument in step.kwargs.items():
        yield f"{name}={'…' if is_private(name) else _shown(argument)}"


def _shown(argument: object) -> str:
    """Return a number as text. Any other argument may hold a secret that its name doesn't tell."""
    return (
        f"{Decimal(str(argument) if isinstance(argument, float) else argument):.20g}"
        if isinstance(argument, int | float | Decimal)
        else "…"
    )


def replay_warnings(
    changed: Counter[str], varying: Counter[str], samples: dict[str, str] | None = None
) -> Iterator[str]:
    """Yield a warning for the most frequent steps and fields that `misfit_of` has counted."""
    for step, runs in changed.most_common(_WARNINGS_MAX):
        yield (
            f"Warning: the recorded step {step} would get other arguments, also in its undo. Runs: {runs:,}. "
            f"Make sure that the migration of its rows is the only cause.{(samples or {}).get(step, '')}"
        )
    for field, runs in varying.most_common(_WARNINGS_MAX):
        yield (
            f"Warning: {field} would have another value at each replay. Runs: {runs:,}. They may get stuck, and a "
            "step that reads it may see several values. Give it a constant default, or a deterministic `upgrade`."
        )
