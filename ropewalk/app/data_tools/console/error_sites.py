"""Finds the user's lines at which a run, job or timer has failed, among the error groups of its functions.

Not given:  telling apart two such lines for a step without a job, once ten later runs have failed there too.
Checked by: tests/console/test_failed_work.py
"""

import re
from collections.abc import Collection, Sequence
from typing import Final

import msgspec

from ropewalk.app.callables.jobs import COMMAND_STEPS, CommandStep
from ropewalk.app.data_tools.console.activity import recorders_of
from ropewalk.app.data_tools.console.error_pages import source_frame
from ropewalk.console.markup import Child, el, joined, link
from ropewalk.console.pages.failures import ErrorSites, Failures
from ropewalk.console.pages.request import Desk
from ropewalk.coordination.jobs.messages import JobView
from ropewalk.observability.error_groups import ErrorGroup

_SITES_MAX: Final = 3
_LOOKED_MAX: Final = 20
_NO_LINE: Final = "No line of your code raised it, as when an attempt is stopped at its time limit."
_STEP_KINDS: Final = ("step", "undo")


async def sites_of(desk: Desk, app: str, failures: Failures) -> ErrorSites:
    """Return the lines at which a job, or a run's function, steps and undos have raised."""
    recorder = recorders_of(desk)[app]
    groups = [each for each in (await recorder.of_cluster()).errors if each.last_ns >= failures.since_ns]
    functions = {*map(_function_of, failures.jobs)}
    if failures.has_own_error:
        functions.add(failures.workflow)
    for each in groups:
        workflow, _, step = each.function.partition(".")
        has_failed = failures.has_undo if each.kind == "undo" else step in failures.steps
        if each.kind in _STEP_KINDS and workflow == failures.workflow and has_failed:
            # A command or query raises on the node. Its step only learns that the call has failed.
            is_call = any(other.function == step and other.kind in ("command", "query") for other in groups)
            functions.add(step if is_call else each.function)
    candidates = [each for each in groups if each.function in functions]
    # The error of a failed call may not name the exception's type.
    calls = [each for each in candidates if each.kind in ("command", "query")]
    named = [await recorder.error(each.id) or each for each in _named_in(failures.errors, candidates)[:_LOOKED_MAX]]
    return await _rendered(desk, app, [each for each in named if _is_own(each, failures)] or named or calls)


def _is_own(group: ErrorGroup, failures: Failures) -> bool:
    """Return True if a group names the work, or one of the work's tracebacks has the group's line."""
    ids = {failures.run, *(each.id for each in failures.jobs)}
    # A location is `shop.py, line 7, in ship`, and a traceback has the file's path in quotes.
    frame = group.location.replace(", line ", '", line ', 1)
    return not ids.isdisjoint(group.affected) or (
        bool(frame) and any(f"{frame}\n" in each for each in failures.errors)
    )


async def sites_of_command(desk: Desk, app: str, command: str, error: str) -> ErrorSites:
    """Return the lines at which a command has raised the type of exception that an error names."""
    groups = (await recorders_of(desk)[app].of_cluster()).errors
    return await _rendered(desk, app, _named_in([error], [each for each in groups if each.function == command]))


def _function_of(job: JobView) -> str:
    if job.queue == COMMAND_STEPS.name:
        return msgspec.json.decode(job.arguments, type=CommandStep).command
    return job.queue


def _named_in(errors: Collection[str], groups: Sequence[ErrorGroup]) -> list[ErrorGroup]:
    return [each for each in groups if any(re.search(rf"\b{re.escape(each.type)}\b", error) for error in errors)]


async def _rendered(desk: Desk, app: str, groups: Sequence[ErrorGroup]) -> ErrorSites:
    links: list[str] = []
    parts: list[Child] = []
    for listed in groups[:_SITES_MAX]:
        group = await recorders_of(desk)[app].error(listed.id) or listed
        links.append(link("errors", app, group.id))
        title = el("h2", f"Where {group.function} raised {group.type}")
        parts.append(el("div", title, el("a", "Whole traceback", href=links[-1]), class_="head"))
        own = [frame for error in group.traceback for frame in error.frames if frame.is_users]
        parts.append(source_frame(own[0]) if own else el("p", group.location or _NO_LINE, class_="lead"))
    return ErrorSites(links, joined(parts))
