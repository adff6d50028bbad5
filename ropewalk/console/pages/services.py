"""The services pages: each partition's load, latency, lag and state, and the node that leads it.

Checked by: tests/console/test_pages.py
"""

from collections.abc import Sequence

from ropewalk.console.charts import strands
from ropewalk.console.cluster import BEHIND_RECORDS, Copy, PartitionView
from ropewalk.console.formatting import number, pluralize
from ropewalk.console.layout import Section, Shown, heading, table
from ropewalk.console.limits import ROWS_PAGE
from ropewalk.console.markup import Child, Markup, el, joined, link
from ropewalk.console.pages.extension import CONSOLE_EXTENSION
from ropewalk.console.pages.overview import services_table
from ropewalk.console.pages.request import Asked, Desk, more
from ropewalk.http.problems import not_found


async def show(desk: Desk, asked: Asked) -> Shown:
    """Return the services page: a list of services, or one service's partitions."""
    picture = await desk.watch.look()
    if not asked.path:
        body = joined([heading("Services"), services_table(picture.services)])
        return Shown("Services", picture.services, [Section("services", body, "whole")], "services")
    name = asked.one("service")
    service = next((each for each in picture.services if each.name == name), None)
    if service is None:
        raise not_found(f"No service {name!r} runs here.")
    after = asked.number("after")
    partitions = service.partitions[after : after + ROWS_PAGE]
    lead = f"{pluralize(len(service.partitions), 'partition')}, {pluralize(service.per_s, 'answer')} a second."
    titles = (
        "Partition",
        "Copies",
        "State",
        "Led by",
        "Writes/s",
        "p99, ms",
        "Waiting",
        "Outbox",
        "Failed",
        "Record",
    )
    rows = [_row(each) for each in partitions]
    links = el("p", el("a", "Events of this service", href=link("events", service=name)), class_="pages")
    following = link("services", name, after=after + ROWS_PAGE)
    parts = table(titles, rows, caption=f"Partitions of {name}", numbers=range(4, 10))
    body = joined(
        [
            heading(name, lead=lead),
            parts,
            more(partitions, first=link("services", name) if after else "", following=following),
            links,
        ]
    )
    page = Shown(name, service, [Section("partitions", body, "whole")], "services")
    node = desk.sources.services.get(name)
    extension = None if node is None else CONSOLE_EXTENSION.of(node.service)
    return page if extension is None else await extension().service_page(desk, asked, page)


def _row(partition: PartitionView) -> Sequence[Child]:
    return (
        el("span", partition.partition, id=f"p{partition.partition}"),
        joined([strands(partition), el("small", [_copy(each) for each in partition.copies])]),
        _state(partition),
        partition.leader or "nobody",
        number(partition.per_s),
        number(partition.slow_ms),
        number(partition.waiting),
        number(partition.outbox),
        number(partition.aside),
        number(partition.position),
    )


def _copy(copy: Copy) -> Markup | None:
    if copy.silent:
        told = "gives no answer"
    elif copy.trouble:
        told = copy.trouble
    elif copy.behind > BEHIND_RECORDS:
        told = f"{pluralize(copy.behind, 'record')} behind"
    else:
        return None
    return el("span", f"{copy.node}: {told} ")


def _state(partition: PartitionView) -> Markup:
    if partition.trouble:
        return el("span", partition.trouble, class_="flag")
    if partition.is_short:
        return el("span", f"serves with {partition.working} of {partition.wanted} replicas", class_="state warn")
    late = len(partition.copies) - partition.up_to_date
    if late:
        return el("span", f"serves; {pluralize(late, 'copy is', 'copies are')} not up to date", class_="state warn")
    return el("span", "serves", class_="state")
