"""The actions that retry or cancel an app's failed timers: one, or all of a command.

A timer that fails again gets a new number, so a form that is sent twice can't act on it twice.

Checked by: tests/console/test_failed_work.py
"""

from collections import defaultdict
from collections.abc import Mapping
from functools import partial
from typing import Final

from ropewalk.app.callables.registry import apps_among
from ropewalk.app.node.admin.failed_timers import TimerFilter, failed_timer, failed_timers
from ropewalk.console.actions import Act, Doing, Fields
from ropewalk.console.cluster import listed
from ropewalk.console.formatting import number, pluralize
from ropewalk.console.markup import link
from ropewalk.console.pages.request import Desk, is_number
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, sentence
from ropewalk.http.builtin_routes.dead_letter_routes import DiscardAside, RetryAside, discard_aside, retry_aside
from ropewalk.runtime.node.node import Node

_BATCH: Final = 500


async def _retry(doing: Doing) -> str:
    node, name = _app(doing), await _name_of(doing.desk, doing.fields)
    tried = failed = pending = 0
    for partition, numbers in await _selected(node, doing, skips_cancelled=True):
        try:
            retried = await retry_aside(node, RetryAside(node.name, partition, numbers))
        except (NotAccepted, Rejected) as error:
            if tried:
                raise OutcomeUnknown(f"Only {tried} were retried. {sentence(error)}") from error
            raise
        tried += retried.tried
        failed += retried.left
        pending += retried.pending
    result = f"Retried {_described(doing, name, tried)}."
    if failed:
        result += f" {number(failed)} failed again."
    if pending:
        result += f" {number(pending)} may not have run yet."
    return result


async def _cancel(doing: Doing) -> str:
    node, name = _app(doing), await _name_of(doing.desk, doing.fields)
    count = 0
    for partition, numbers in await _selected(node, doing):
        try:
            await discard_aside(node, DiscardAside(numbers, node.name, partition, doing.why), who=doing.who)
        except (NotAccepted, Rejected) as error:
            if count:
                raise OutcomeUnknown(f"Only {count} were cancelled. {sentence(error)}") from error
            raise
        count += len(numbers)
    return f"Cancelled {_described(doing, name, count)}."


def _described(doing: Doing, name: str, count: int) -> str:
    return f"the timer {name}" if name and count else f"{pluralize(count, 'timer')} of {doing.fields['command']}"


async def _name_of(desk: Desk, fields: Fields) -> str:
    """Return the command and key of a form's only timer, or an empty string."""
    services, place = desk.sources.services, place_in(fields.get("timer", ""))
    if place is None or fields["service"] not in apps_among(services):
        return ""
    timer = await failed_timer(services[fields["service"]], *place)
    return timer.name if timer is not None and timer.command == fields["command"] else ""


async def _question(verb: str, desk: Desk, fields: Fields) -> str:
    name = await _name_of(desk, fields)
    return name and f"{verb} the timer {name}?"


async def _cancel_all_question(desk: Desk, fields: Fields) -> str:
    services, command = desk.sources.services, fields["command"]
    if fields["service"] not in apps_among(services):
        return ""
    count = (await failed_timers(services[fields["service"]], TimerFilter(command))).counts.get(command)
    return f"Cancel {pluralize(count, 'failed timer')} of {command}?" if count else ""


def _app(doing: Doing) -> Node:
    name, services = doing.fields["service"], doing.desk.sources.services
    if name not in apps_among(services):
        raise Rejected(f"No app {name!r} runs here.")
    return services[name]


async def _selected(node: Node, doing: Doing, *, skips_cancelled: bool = False) -> list[tuple[int, list[int]]]:
    """Return a form's timers in batches, each with its partition. All are listed before any can fail again."""
    if doing.is_repeat:
        raise OutcomeUnknown("This form was sent before.")
    command = doing.fields["command"]
    if "timer" in doing.fields:
        place = place_in(doing.fields["timer"])
        timer = None if place is None else await failed_timer(node, *place)
        if timer is None or timer.command != command:
            raise Rejected(f"This timer of {command} was retried or cancelled already.")
        return [(timer.partition, [timer.number])]
    batches: list[tuple[int, list[int]]] = []
    after = 0, 0
    while True:
        page = await failed_timers(node, TimerFilter(command, after=after, limit=_BATCH))
        if page.missing:
            raise NotAccepted(f"{listed(page.missing)} can't be read now.")
        numbers = defaultdict(list)
        for each in page.items:
            if not (skips_cancelled and each.is_cancelled):
                numbers[each.partition].append(each.number)
            after = each.partition, each.number
        batches += numbers.items()
        if len(page.items) < _BATCH:
            break
    if after == (0, 0):
        raise Rejected(f"No timer of {command} has failed.")
    if not batches:
        raise Rejected(f"The app has cancelled all failed calls of {command}. Retry them one by one.")
    return batches


def place_in(text: str) -> tuple[int, int] | None:
    """Parse a timer's `PARTITION.NUMBER`, else return None."""
    partition, _, serial = text.partition(".")
    if is_number(partition) and is_number(serial):
        return int(partition), int(serial)
    return None


def _page(fields: Fields) -> str:
    return link("timers", app=fields["service"])


_ALL: Final = ("service", "command")
_ONE: Final = (*_ALL, "timer")

TIMER_ACTS: Final[Mapping[str, Act]] = {
    "retry-timer": Act(
        "Retry this timer of {command}?", "It runs at once, with the code that runs now.",
        "Retry", _ONE, _page, _retry, "timer {timer} of {command}", precise_question=partial(_question, "Retry"),
    ),
    "cancel-timer": Act(
        "Cancel this timer of {command}?", "It is deleted, and never runs. This can't be taken back.",
        "Cancel timer", _ONE, _page, _cancel, "timer {timer} of {command}",
        precise_question=partial(_question, "Cancel"),
    ),
    "retry-timers": Act(
        "Retry all failed timers of {command}?",
        "Each runs at once, with the code that runs now. Those that the app has cancelled are skipped.",
        "Retry all", _ALL, _page, _retry, "timers of {command}",
    ),
    "cancel-timers": Act(
        "Cancel all failed timers of {command}?", "They are deleted, and never run. This can't be taken back.",
        "Cancel all", _ALL, _page, _cancel, "timers of {command}", precise_question=_cancel_all_question,
    ),
}  # fmt: skip
