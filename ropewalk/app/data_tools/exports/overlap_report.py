"""The part of `ropewalk schema check` about the time in which the old and the new release both get traffic.

Checked by: tests/app/data_tools/test_overlap_report.py
"""

from collections.abc import Iterator, Mapping

import msgspec

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.state_machine.deploys.overlaps import Overlap


class OverlapEffects(msgspec.Struct, frozen=True):
    """The functions that an overlap affects, each with its reason.

    - `fail_on_new`: commands that get 503 on new nodes, or for some arguments.
    - `fail_if_forwarded`: queries that do so, if the leader has to answer them.
    - `fail_on_old`: functions that fail on old nodes once the new release leads.
    - `delayed`: jobs and workflows that new nodes can start, but that wait until their release leads.
    - `run_old_code`: changed commands that the old code still runs.
    - `take_the_lead`: the functions for which a release that stays behind goes forward.
    """

    fail_on_new: dict[str, str] = {}
    fail_if_forwarded: dict[str, str] = {}
    fail_on_old: dict[str, str] = {}
    delayed: dict[str, str] = {}
    run_old_code: dict[str, str] = {}
    take_the_lead: dict[str, str] = {}


class OverlapReport(msgspec.Struct, frozen=True):
    """The effects without and with `lead_on_traffic`, and the `deploys` that avoid the latter's failures."""

    default: OverlapEffects
    lead_on_traffic: OverlapEffects
    deploys: list[str]

    def lines(self) -> Iterator[str]:
        """Yield the report as text. It is empty if an overlap affects no call."""
        if self.default == self.lead_on_traffic == OverlapEffects():
            return
        for word, effects in ("without", self.default), ("with", self.lead_on_traffic):
            yield f"If the releases overlap, {word} lead_on_traffic:"
            failures = {
                "Commands that can fail on new nodes": effects.fail_on_new,
                "Queries that can fail on new nodes, where the leader answers them": effects.fail_if_forwarded,
                "Calls that can fail on old nodes, once the new release leads": effects.fail_on_old,
            }
            if not any(failures.values()):
                yield "  No call fails."
            others = {
                "Jobs and workflows that wait until the new release leads": effects.delayed,
                "Commands that still run old code": effects.run_old_code,
                "Calls that make the new release lead, and begin its migration": effects.take_the_lead,
            }
            for title, reasons in (failures | others).items():
                if reasons:
                    yield f"  {title}: {', '.join(f'{name} ({why})' for name, why in reasons.items())}."
        if self.deploys:
            yield "  To avoid these failures, use two deploys:"
            yield from (f"    {number}. {each}" for number, each in enumerate(self.deploys, start=1))


def overlap_report(stored: Schema, code: Registry) -> OverlapReport | None:
    """Compare code with the release that has led last. Return None if that has recorded no types."""
    overlap = Overlap(stored, code)
    if not overlap.old:
        return None
    internal = {name for name, each in code.commands.items() if each.is_internal}
    internal |= {name for name, each in overlap.old.items() if each.handler}
    commands = code.commands.keys() - internal
    on_old = _given({name: overlap.why_new_code_fails(name) for name in overlap.old.keys() - internal})
    delayed = _beyond_old_code(overlap, {*code.queued}, converts_results=False) if overlap.migrations else {}
    default = OverlapEffects(
        fail_on_new=_beyond_old_code(overlap, commands, converts_results=False),
        fail_if_forwarded=_beyond_old_code(overlap, {*code.queries}, converts_results=False),
        fail_on_old=on_old,
        delayed=delayed,
        run_old_code=_changed_commands(overlap, internal, converts_results=False),
    )
    effects = OverlapEffects(fail_on_old=on_old)
    if overlap.stays_behind:
        leading = _beyond_old_code(overlap, {*commands, *code.queries}, converts_results=True)
        effects = OverlapEffects(
            fail_on_old=on_old if leading else {},
            delayed=delayed,
            run_old_code=_changed_commands(overlap, internal, converts_results=True),
            take_the_lead=leading,
        )
    return OverlapReport(default, effects, _two_deploys(overlap, effects))


def _beyond_old_code(overlap: Overlap, names: set[str], *, converts_results: bool) -> dict[str, str]:
    reasons = {name: overlap.why_old_code_fails(name, converts_results=converts_results) for name in names}
    return _given({name: why or overlap.why_old_code_may_fail(name) for name, why in reasons.items()})


def _changed_commands(overlap: Overlap, internal: set[str], *, converts_results: bool) -> dict[str, str]:
    stored, code = overlap.stored, overlap.code
    names = [
        name
        for name in sorted(code.commands.keys() & overlap.old.keys())
        if name in internal or not overlap.why_old_code_fails(name, converts_results=converts_results)
    ]
    if stored.behaviors:
        return {name: "changed" for name in names if stored.behaviors.get(name) != code.behaviors[name]}
    # Releases up to 0.7.0 have recorded one checksum for all functions.
    is_same = stored.history[-1].rules[-1:] == code.schema_version.rules
    return {} if is_same else dict.fromkeys(names, "if changed")


def _two_deploys(overlap: Overlap, effects: OverlapEffects) -> list[str]:
    """Return the steps by which no old node calls a function that the leader can't run for it."""
    failing = effects.fail_on_old
    if not failing:
        return []
    code = overlap.code
    called = {*code.queries, *(name for name, each in code.commands.items() if not each.is_internal)}
    leading = _beyond_old_code(overlap, called, converts_results=True)
    # The migration alone stays behind, unless it takes the lead for these too.
    inseparable = [
        name
        for name in leading
        if code.functions[name].results.declared.has_any or overlap.has_migrated_arguments(name)
    ]
    if any(map(overlap.has_converted_result, failing)) and not overlap.old.keys() & inseparable:
        numbers = " and ".join(str(each.number) for each in overlap.migrations)
        later = [name if name not in overlap.old else f"the new signature of {name}" for name in leading]
        return [
            f"Migration {numbers}, with only the changes of code that it needs.",
            f"The rest, including {', '.join([*overlap.additions, *later])}.",
        ]
    return [
        f"The old release without its calls of {', '.join(failing)}. In their place, call functions whose "
        "arguments and results this release doesn't change.",
        "This release, with those functions.",
    ]


def _given(reasons: Mapping[str, str]) -> dict[str, str]:
    return {name: why for name, why in sorted(reasons.items()) if why}
