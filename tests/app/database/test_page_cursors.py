"""A page's cursor goes on where its page ended, or is refused, whatever a deploy does to the index."""

import base64
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime, timedelta
from itertools import permutations
from types import SimpleNamespace

import pytest

from ropewalk import App, Refuse
from ropewalk.app import Migration, Page

START = datetime(2027, 1, 1, tzinfo=UTC)


@dataclass
class Order:
    id: int
    state: str
    cents: int
    rank: int
    made: datetime


ORDERS = [Order(id, "open", 100 + id % 4, id * 5 % 12, START + timedelta(hours=id)) for id in range(12)]


def state_of(order):
    return order.state


def state_and_rank(order):
    return order.state, order.rank


INDEXES = {
    "plain": (["state"], {}),
    "rebuilt": (["state"], {"version": 1}),
    "totals": (["state"], {"totals": ["cents"]}),
    "by rank": (["state"], {"order": "rank"}),
    "by rank, with totals": (["state"], {"order": "rank", "totals": ["cents"]}),
    "by rank, descending": (["state"], {"order": "-rank"}),
    "by cents": (["state"], {"order": "cents"}),
    "computed": ([], {"key": state_of}),
    "computed otherwise": ([], {"key": state_and_rank}),
}
SAME_ORDER = [{"plain", "rebuilt", "totals"}, {"by rank", "by rank, with totals"}]


def shop(name="plain", *, select=lambda index: index.find("open"), reverse=False, migrations=()):
    app = App("shop", migrations=migrations)
    orders = app.table(Order)
    fields, options = INDEXES.get(name) or (["state", "made"], {})
    index = orders.index(*fields, name="listed", **options)

    @app.query
    def listed(after: str | None) -> Page[Order]:
        rows = select(index)
        return (rows.reversed() if reverse else rows).page(after=after, limit=5)

    return SimpleNamespace(app=app, orders=orders, listed=listed.call_sync)


def ids_after(release, cursor):
    """Return the ids on all pages after a cursor, or the code of its refusal."""
    ids = []
    try:
        while True:
            page = release.listed(cursor)
            ids += [each.id for each in page.items]
            if (cursor := page.next) is None:
                return ids
    except Refuse as refusal:
        return refusal.code


def bytes_of(cursor):
    return base64.urlsafe_b64decode(cursor + "==")


@pytest.mark.parametrize("reverse", [False, True])
def test_a_cursor_goes_on_in_the_same_order_and_is_refused_in_any_other(reverse):
    releases = {name: shop(name, reverse=reverse) for name in INDEXES}
    cursors, rest, outcomes = {}, {}, {}
    with releases["plain"].app.test() as test:
        test.put(releases["plain"].orders, *ORDERS)
        for name, release in releases.items():
            test.restart(release.app)
            cursors[name], rest[name] = release.listed(None).next, ids_after(release, None)[5:]
        for name, release in releases.items():
            test.restart(release.app)
            outcomes |= {(before, name): ids_after(release, cursor) for before, cursor in cursors.items()}
    for before, after in outcomes:
        goes_on = before == after or any({before, after} <= each for each in SAME_ORDER)
        assert outcomes[before, after] == (rest[before] if goes_on else "invalid_cursor"), (before, after)
        assert len(rest[before]) == 7


# As release 0.8.0 issued them after the first page.
EARLIER_CURSORS = {
    "plain": "IG9wZW4AABKAAAABNAA",
    "totals": "IG9wZW4AAAASgAAAATQA",
    "by rank": "IG9wZW4AABKAAAABNAASgAAAATgA",
    "by rank, descending": "IG9wZW4AAO1____-yP8SgAAAAjExAA",
}


@pytest.mark.parametrize("after", EARLIER_CURSORS)
def test_a_cursor_of_an_earlier_release_goes_on_where_its_values_fit(after):
    release = shop(after)
    with release.app.test() as test:
        test.put(release.orders, *ORDERS)
        rest = ids_after(release, None)[5:]
        for before, cursor in EARLIER_CURSORS.items():
            goes_on = before == after or {before, after} == {"plain", "totals"}
            assert ids_after(release, cursor) == (rest if goes_on else "invalid_cursor"), before


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("name", ["plain", "totals", "by rank, descending"])
def test_an_earlier_release_finds_a_cursor_between_its_page_and_the_next(name, reverse):
    release = shop(name, reverse=reverse)
    with release.app.test() as test:
        test.put(release.orders, *ORDERS)
        cursor = bytes_of(release.listed(None).next)
        entries = [key[4:] for key, _ in test._machines[0].store.items(b"t", b"u") if key[4:9] == b" open"]
    assert len(entries) == 12
    assert sum(each < cursor for each in entries) == (7 if reverse else 5)
    assert cursor not in entries


def test_a_cursor_also_serves_to_page_backwards():
    forward, backward = shop(), shop(reverse=True)
    with forward.app.test() as test:
        test.put(forward.orders, *ORDERS)
        cursor = forward.listed(None).next
        test.restart(backward.app)
        assert ids_after(backward, cursor) == [3, 2, 1, 0]


def ranked_shop(rank, order, *renames):
    app = App("shop", migrations=[Migration(at, "Order", renamed=each) for at, each in enumerate(renames, 1)])
    row_type = make_dataclass("Order", [("id", int), (rank, int), ("cents", int)])
    orders = app.table(row_type)
    index = orders.index(order, name="listed")

    @app.query
    def listed(after: str | None) -> Page[row_type]:
        return index.between(None, None).page(after=after, limit=5)

    return SimpleNamespace(app=app, orders=orders, row_type=row_type, listed=listed.call_sync)


@pytest.mark.parametrize(("order", "outcome"), [("grade", [2, 1, 0]), ("cents", "invalid_cursor")])
def test_a_cursor_goes_on_after_renames_of_its_field(order, outcome):
    old, new = ranked_shop("rank", "rank"), ranked_shop("grade", order, {"rank": "place"}, {"place": "grade"})
    with old.app.test() as test:
        test.put(old.orders, *(old.row_type(id, 9 - id, id) for id in range(8)))
        cursor = old.listed(None).next
        test.restart(new.app)
        assert ids_after(new, cursor) == outcome


def doubled(cents: int) -> dict:
    return {"cents": cents * 2}


@pytest.mark.parametrize(("name", "outcome"), [("by cents", "invalid_cursor"), ("plain", [5, 6, 7, 8, 9, 10, 11])])
def test_a_cursor_is_refused_after_a_migration_that_has_moved_its_row(name, outcome):
    old, new = shop(name), shop(name, migrations=[Migration(1, "Order", convert=doubled)])
    with old.app.test() as test:
        test.put(old.orders, *ORDERS)
        cursor = old.listed(None).next
        test.restart(new.app)
        assert ids_after(new, cursor) == outcome


@pytest.mark.parametrize(
    ("reverse", "hours", "rest"),
    [
        (False, (7, 10), [7, 8, 9, 10]),
        (False, (7, None), [7, 8, 9, 10, 11]),
        (False, (0, 2), []),
        (True, (1, 3), [3, 2, 1]),
        (True, (9, 11), []),
    ],
)
def test_a_cursor_whose_row_has_left_a_moving_range_resumes_inside_it(reverse, hours, rest):
    window = [0, 11]

    def select(index):
        return index.between(*(("open", None if at is None else START + timedelta(hours=at)) for at in window))

    release = shop("by time", select=select, reverse=reverse)
    with release.app.test() as test:
        test.put(release.orders, *ORDERS)
        cursor = release.listed(None).next
        window[:] = hours
        assert ids_after(release, cursor) == rest


@pytest.mark.parametrize(
    "select",
    [
        lambda index, state: index.find(state),
        lambda index, state: index.between((state, START), (state, START + timedelta(days=1))),
        lambda index, state: index.between((state, START), (state, None)),
        lambda index, state: index.between((state,), (state, START + timedelta(days=1))),
    ],
)
def test_a_cursor_with_another_prefix_is_refused(select):
    chosen = []
    release = shop("by time", select=lambda index: select(index, chosen[-1]))
    with release.app.test() as test:
        test.put(release.orders, *ORDERS, *(Order(20 + id, "paid", 1, 1, START) for id in range(6)))
        for first, second in permutations(["open", "paid"]):
            chosen.append(first)
            cursor = release.listed(None).next
            chosen.append(second)
            assert ids_after(release, cursor) == "invalid_cursor"


@pytest.mark.parametrize(
    "cursor", ["x", "é", "====", "IG9wZW4AAA", "IG9wZW4AABKA", "UFBQ" * 1_000, "A" * 10**5], ids=len
)
def test_a_text_that_is_no_cursor_is_refused(cursor):
    release = shop()
    with release.app.test() as test:
        test.put(release.orders, *ORDERS)
        assert ids_after(release, cursor) == "invalid_cursor"
