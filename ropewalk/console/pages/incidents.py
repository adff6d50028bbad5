"""The list of a service's workflow incidents on its jobs page, each with the button that discards it.

Checked by: tests/console/test_shop_pages.py
"""

from ropewalk.console.formatting import clock
from ropewalk.console.layout import heading, table
from ropewalk.console.markup import Markup, el, joined, link, with_code
from ropewalk.console.masking import masked_data, masked_text
from ropewalk.console.pages.request import Asked, Desk, absent, asks, line_of
from ropewalk.console.pages.runs import run_link
from ropewalk.coordination.workflows.incidents import PAGE_MAX, first_page
from ropewalk.coordination.workflows.messages import ListedIncident, ListIncidents
from ropewalk.core.old_marks import without_type_stamp


async def incidents_of(desk: Desk, asked: Asked, service: str, now_ns: int) -> tuple[object, Markup]:
    """Return the masked data and the markup of a page of incidents. The markup is empty if there are none."""
    sources, after = desk.sources, asked.get("incidents_after")
    if service not in sources.workflows:
        return [], joined([])
    missing: list[str] = []
    rows = await sources.reads.rows(
        sources.workflows[service], ListIncidents(after, PAGE_MAX), ListedIncident, missing
    )
    incidents, is_full = first_page(sorted(rows, key=lambda each: each.cursor), PAGE_MAX)
    if not incidents and not after:
        return [], joined([])
    private = sources.private[service]
    cells = [
        (
            run_link(service, each.id),
            masked_text(each.step),
            clock(each.time_ns, now_ns),
            [
                with_code(masked_text(each.why)),
                None if each.value is None else el("small", line_of(without_type_stamp(each.value), private)),
            ],
            asks("Discard…", "discard-incident", {"service": service, "id": each.id, "cursor": each.cursor}),
        )
        for each in incidents
    ]
    links = [el("a", "First page", href=link("jobs", service=service), class_="button")] if after else []
    if is_full:
        address = link("jobs", service=service, incidents_after=incidents[-1].cursor)
        links.append(el("a", "Next page", href=address, class_="button"))
    parts = [
        heading(
            "Incidents", lead="Check whether each needs a refund or another correction. Then discard it.", level=2
        ),
        absent(missing),
        table(("Run", "Step", "Time (UTC)", "What happened", "Actions"), cells, caption="Incidents"),
        el("p", links, class_="pages") if links else None,
    ]
    return masked_data(incidents, private), joined(parts)
