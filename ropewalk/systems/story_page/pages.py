"""The story's pages: all orders beside the three books, and one order's steps.

Checked by: tests/systems/test_story.py
"""

from collections.abc import Iterator
from typing import Final

from ropewalk.cli import dollars
from ropewalk.console import Markup, el, pluralize
from ropewalk.http import not_found
from ropewalk.systems.story_page.journal import Journal, OrderHistory, Outage, Step
from ropewalk.systems.story_page.timeline import SYSTEMS, stage_of, timeline

_STEPS: Final = {
    Step.CLICKED: ("buyer", "clicks Pay."),
    Step.HELD: ("bank", "holds {amount} on the buyer's card."),
    Step.TRANSFERRED: ("bank", "transfers {amount} to the shop."),
    Step.PAID: ("shop", "confirms the order."),
    Step.PACKED: ("warehouse", "packs the lamp for {van}."),
    Step.SHIPPED: ("shop", "learns that the carrier has the parcel."),
    Step.ARRIVED: ("carrier", "sees {van} reach the doorstep."),
    Step.DELIVERED: ("shop", "marks the order as delivered."),
}


def render(journal: Journal, name: str) -> dict[str, list[Markup]]:
    """Return the sections of the first page, or of `order-NUMBER`. Raises Problem (404) for any other name."""
    orders = dict(enumerate(journal.orders, 1))
    if not name:
        return {
            "head": _head(journal),
            "orders": timeline(journal, orders, rows=journal.lamps),
            "books": _books(journal),
            "faults": _faults(journal),
        }
    for number, order in orders.items():
        if name == f"order-{number}":
            return _order_page(journal, number, order)
    raise not_found(f"The story has no page {name!r}. Its orders are listed at /.")


def _head(journal: Journal) -> list[Markup]:
    if journal.books:
        delivered = pluralize(journal.books["orders"], "order")
        kills = pluralize(len(journal.outages), "crash", "crashes")
        verdict = "all books agree" if journal.books_agree else "the books don't agree"
        title = f"{delivered} delivered despite {kills}, and {verdict}"
    elif journal.began_ns:
        title = (
            f"{pluralize(len(journal.orders), 'order')} paid, {journal.count(Step.PACKED)} packed, "
            f"{journal.count(Step.DELIVERED)} delivered"
        )
        if down := [f"the {each.system}" for each in journal.outages if each.back_ns is None]:
            title += f". {' and '.join(down).capitalize()} {'is' if len(down) == 1 else 'are'} down"
    else:
        title = f"Starting: {len(journal.urls)} of {len(SYSTEMS)} processes up"
    lead = (
        f"{journal.buyers} buyers want {pluralize(journal.lamps, 'lamp')}. Four processes share nothing but HTTP, "
        "and two are killed midway. Click an order to follow it."
    )
    return [el("h1", title), el("p", lead, class_="lead")]


def _books(journal: Journal) -> list[Markup]:
    books = journal.books or {
        "sold": len(journal.orders),
        "due": sum(order.cents for order in journal.orders),
        "payments": len(journal.deposits_cents),
        "received": sum(journal.deposits_cents),
        "parcels": journal.count(Step.ARRIVED),
    }
    rows = [
        el(
            "tr",
            el("td", system, el("small", what)),
            el("td", el("b", count), class_="n"),
            el("td", amount, class_="n"),
        )
        for system, what, count, amount in (
            ("Shop", "lamps sold", books["sold"], f"${dollars(books['due'])}"),
            ("Bank", "payments received", books["payments"], f"${dollars(books['received'])}"),
            ("Carrier", "parcels delivered", books["parcels"], ""),
        )
    ]
    verdict = el("span", "so far", class_="quiet")
    note = "Each system keeps its own. They are compared after the last delivery."
    if any(each.system == "bank" and each.back_ns is None for each in journal.outages):
        note = "The bank is down, so its figures are from the last statement that was read."
    if journal.books:
        text, kind = ("\N{CHECK MARK} agree", "good") if journal.books_agree else ("don't agree", "bad")
        verdict = el("span", text, class_=f"state {kind}")
        note = f"The bank's debits are ${dollars(books['debits'])}, and its credits ${dollars(books['credits'])}."
    head = el("div", el("h2", "The three books"), verdict, class_="head")
    return [head, el("table", el("tbody", rows)), el("p", note, class_="quiet")]


def _faults(journal: Journal) -> list[Markup]:
    entries = [(time_ns, el("span", text)) for time_ns, text in journal.notes]
    entries += [(each.down_ns, _outage(each)) for each in journal.outages]
    items = [el("li", _time(journal, time_ns), text) for time_ns, text in sorted(entries)]
    return [el("h2", "Faults"), el("ol", items, class_="feed") if items else el("p", "None yet.", class_="quiet")]


def _outage(outage: Outage) -> Markup:
    then = "Restarting."
    if outage.back_ns is not None:
        then = f"Back in {_seconds(outage.back_ns - outage.down_ns)}."
    return el("span", el("span", f"The {outage.system} is killed.", class_="state bad"), " ", then)


def _order_page(journal: Journal, number: int, order: OrderHistory) -> dict[str, list[Markup]]:
    title = f"Order {number} is {stage_of(order)}"
    if delivered_ns := order.times_ns.get(Step.DELIVERED):
        title += f", {_seconds(delivered_ns - order.times_ns[Step.CLICKED])} after the click"
    targets = {
        "All orders": "/",
        "Previous": f"/demo/order-{number - 1}" if number > 1 else "",
        "Next": f"/demo/order-{number + 1}" if number < len(journal.orders) else "",
    }
    buttons = [el("a", label, href=url, class_="button") for label, url in targets.items() if url]
    sources = [("The shop's order", f"/orders/{order.id}", "as JSON")]
    if order.trace:
        sources.insert(
            0, ("The trace", f"/console/traces/{order.trace}", "each request; a killed process loses its spans")
        )
    if Step.SHIPPED in order.times_ns:
        sources.append(
            ("The van's track", f"{journal.urls['carrier']}/map#device={order.van}", "on the carrier's map")
        )
    links = [el("tr", el("td", el("a", label, href=url), el("small", what))) for label, url, what in sources]
    return {
        "head": [
            el("div", el("h1", title), el("span", buttons, class_="act"), class_="head"),
            el("p", f"A lamp for ${dollars(order.cents)}, ", el("code", order.id), class_="lead"),
        ],
        "order": timeline(journal, {number: order}, rows=1),
        "journey": [
            el("h2", "From the click to the doorstep"),
            el("ol", [item for _, item in sorted(_journey(journal, order))], class_="line"),
        ],
        "sources": [el("h2", "See it in the systems"), el("table", el("tbody", links))],
    }


def _journey(journal: Journal, order: OrderHistory) -> Iterator[tuple[int, Markup]]:
    """Yield an order's steps, and the outages while it was under way, each with its time."""
    for step, time_ns in order.times_ns.items():
        who, action = _STEPS[step]
        text = action.format(amount=f"${dollars(order.cents)}", van=order.van or "the van")
        yield time_ns, el("li", _time(journal, time_ns), "The ", el("b", who), " ", text)
    for each in journal.outages:
        was_over = each.back_ns is not None and each.back_ns < order.times_ns[Step.CLICKED]
        if not was_over and each.down_ns <= order.times_ns.get(Step.DELIVERED, each.down_ns):
            yield each.down_ns, el("li", _time(journal, each.down_ns), _outage(each), class_="bad")


def _time(journal: Journal, time_ns: int) -> Markup:
    return el("time", _seconds(max(0, time_ns - journal.began_ns) if journal.began_ns else 0))


def _seconds(duration_ns: int) -> str:
    return f"{duration_ns / 10**9:.1f}\N{NO-BREAK SPACE}s"
