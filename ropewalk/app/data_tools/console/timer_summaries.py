"""Failed timers in the forms that jobs and runs have on other pages: alerts and search results.

Checked by: tests/console/test_failed_work.py
"""

from ropewalk.app.callables.registry import apps_among
from ropewalk.app.node.admin.failed_timers import FailedTimer, FailedTimers, TimerFilter, failed_timers
from ropewalk.console.alerts import Need, TimerAlert
from ropewalk.console.cluster import Picture
from ropewalk.console.formatting import number, since
from ropewalk.console.markup import link
from ropewalk.console.pages.request import Desk
from ropewalk.console.pages.search_results import Found


def timer_id(timer: FailedTimer) -> str:
    """Return the text that names a timer in an address."""
    return f"{timer.partition}.{timer.number}"


def timer_link(app: str, timer: FailedTimer) -> str:
    """Return the address of a timer's page."""
    return link("timers", app=app, timer=timer_id(timer))


def timer_result(app: str, timer: FailedTimer) -> Found:
    """Return a timer as a search result."""
    return Found(
        f"Timer {timer.name} of {app}", timer_link(app, timer), "failed", timer.error, function=timer.command
    )


def command_results(app: str, failed: FailedTimers) -> list[Found]:
    """Return one result for each command that has failed timers."""
    results = []
    for command, oldest in sorted(failed.oldest.items()):
        if (count := failed.counts[command]) == 1:
            results.append(timer_result(app, oldest))
        else:
            address = link("timers", app=app, command=command)
            results.append(Found(f"{number(count)} timers of {command}", address, "failed", oldest.error))
    return results


async def timer_alerts(desk: Desk, picture: Picture) -> list[TimerAlert]:
    """Return an alert for each command that has failed timers."""
    alerts = []
    for service in picture.services:
        if service.name in apps_among(desk.sources.services) and any(each.aside for each in service.partitions):
            failed = await failed_timers(desk.sources.services[service.name], TimerFilter())
            for command, oldest in sorted(failed.oldest.items()):
                count = failed.counts[command]
                alerts.append(TimerAlert(service.name, count, _need(service.name, oldest, count, picture.time_ns)))
    return alerts


def _need(app: str, oldest: FailedTimer, count: int, now_ns: int) -> Need:
    means = f"{oldest.error.rstrip('.')}. Failed {since(oldest.time_ns, now_ns)} ago."
    command = oldest.command
    if count == 1:
        retry = link("act", "retry-timer", service=app, command=command, timer=timer_id(oldest))
        return Need(f"Timer {oldest.name} has failed", means, timer_link(app, oldest), True, [("Retry…", retry)])
    title = f"{number(count)} timers of {command} have failed"
    acts = [("Retry all…", link("act", "retry-timers", service=app, command=command))]
    return Need(title, f"{oldest.name}: {means}", link("timers", app=app, command=command), True, acts)
