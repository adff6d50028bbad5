"""A field that its source has renamed or dropped never reads as a default, and one that is merely absent does."""

from dataclasses import dataclass, field, make_dataclass
from types import SimpleNamespace
from typing import NotRequired, TypedDict

import pytest

from ropewalk import App, Refuse
from ropewalk.app import Migration
from ropewalk.app.callables.calls.doubts import Doubts, split_doubts
from ropewalk.app.callables.calls.event_handlers import event_reader
from ropewalk.app.callables.calls.member_check import MARKS_MAX, MarkLog, MemberCheck
from ropewalk.app.database.evolution.stamps import undeclared
from ropewalk.app.node.background.field_check import FieldCheck, doubts_of
from ropewalk.core.mailbox import Retry
from ropewalk.events.kafka import KafkaTopic
from ropewalk.events.positions import Positions
from ropewalk.http.builtin_routes.event_routes import EventView
from tests.app.teams import billing_app, orders_app, placed_with, served
from tests.support.waiting import until

TIPPED, RENAMED, PLAIN = {"euros": 10, "tip": 5}, {"euros": 10, "gratuity": 5}, {"euros": 10}
TOPIC = KafkaTopic("sales", "127.0.0.1:1")
NOWHERE = "http://127.0.0.1:1"


@dataclass
class Sale:
    euros: int
    tip: int = 0


class SaleDict(TypedDict):
    euros: int
    tip: NotRequired[int]


def subscriber(way, view=Sale, **options):
    app, seen = App("billing"), []

    @app.subscribe(
        *([TOPIC] if way == "kafka" else ["teller", "sold"]), **options, **({} if way == "kafka" else {"at": NOWHERE})
    )
    def charge(customer: str, sale: view) -> None:
        seen.append(sale)

    def send(test, data):
        """Return the error of a refused event, or else None."""
        try:
            test.receive_message(TOPIC, "a", data) if way == "kafka" else test.receive("teller", "sold", "a", data)
        except Refuse as refusal:
            return refusal.detail
        return None

    return SimpleNamespace(app=app, seen=seen, send=send)


@pytest.mark.parametrize("way", ["event", "kafka"])
@pytest.mark.parametrize("view", [Sale, SaleDict])
@pytest.mark.parametrize(
    ("sent", "refused"),
    [
        pytest.param([TIPPED, RENAMED, RENAMED], [1, 2], id="renamed"),
        pytest.param([TIPPED, RENAMED, PLAIN, RENAMED, TIPPED, RENAMED], [1, 3, 5], id="renamed_and_omitted"),
        pytest.param([TIPPED, PLAIN, TIPPED, PLAIN | {"note": "x"}], [], id="omitted"),
        pytest.param([PLAIN, TIPPED, PLAIN | {"note": "x"}], [], id="backlog"),
        pytest.param([TIPPED | {"note": "x"}, PLAIN | {"note": "x"}], [], id="omitted_beside_a_seen_member"),
        pytest.param([TIPPED, TIPPED | {"note": "x"}], [], id="added"),
    ],
)
def test_only_a_renamed_member_is_refused(way, view, sent, refused):
    s = subscriber(way, view)
    with s.app.test() as test:
        errors = [s.send(test, each) for each in sent]
    assert [at for at, each in enumerate(errors) if each] == refused
    assert all("lacks `tip`, and has 'gratuity'" in each for each in errors if each)


@pytest.mark.parametrize("way", ["event", "kafka"])
@pytest.mark.parametrize(
    ("view", "options", "values"),
    [
        (placed_with("gratuity"), {}, RENAMED),
        (Sale, {"accept_dropped": ["tip"]}, {"euros": 10, "tip": 0}),
        (Sale, {}, None),
    ],
)
def test_a_retry_is_judged_by_the_code_that_runs_it(way, view, options, values):
    old, new = subscriber(way), subscriber(way, view, **options)
    with old.app.test() as test:
        assert [bool(old.send(test, each)) for each in (TIPPED, RENAMED)] == [False, True]
        test.restart(new.app)
        test._write(0, note=Retry([1]))
        if values is None:
            with pytest.raises(Refuse, match="accept_dropped"):
                test.advance()
            assert new.send(test, RENAMED)
        else:
            test.advance()
            assert [vars(each) for each in new.seen] == [values]


def test_a_member_is_renamed_inside_a_list_and_not_in_another_kind_of_a_topic():
    s = subscriber("kafka", make_dataclass("Basket", [("lines", list[Sale], field(default_factory=list))]))
    with s.app.test() as test:
        assert not s.send(test, {"lines": [TIPPED, TIPPED]})
        assert "lacks `lines[].tip`" in s.send(test, {"lines": [TIPPED, RENAMED]})
        test.receive_message(TOPIC, "a", {"reason": "late"}, headers={"ce_type": "refunded"})


def member_check(marks):
    code = subscriber("kafka").app.code
    return MemberCheck(event_reader(code.commands["charge"]).declared, (), ("teller", "sold"), marks)


def test_a_field_that_was_added_later_is_watched_once_many_events_have_had_it():
    check = member_check(MarkLog({}))
    assert not any(map(check.renamed, [PLAIN, *[TIPPED] * 1_100]))
    assert check.renamed(RENAMED) == {"tip": "gratuity"}


def test_the_marks_of_a_source_that_invents_names_are_bounded():
    check = member_check(marks := MarkLog({}))
    for number in range(600):
        check.renamed(TIPPED | {f"a{number}" * 500: 1})
        check.renamed(PLAIN | {f"b{number}": 1})
    assert len(marks.new) < 600 < MARKS_MAX
    assert max(len(key[-1]) for key in marks.new) == 100


def test_stored_marks_and_doubts_keep_their_meaning():
    def check(*marks):
        return member_check(MarkLog(Positions({f"events:mark:{key}": number for key, number in marks}).marks))

    present = '["present","teller","sold","tip"]'
    assert check((present, 1)).renamed(RENAMED)
    assert not check((present, 1), ('["seen","teller","sold","","gratuity"]', 1)).renamed(RENAMED)
    assert not check((present, 2)).renamed(RENAMED)
    assert check((present, 2), ('["replaced","teller","sold","tip","gratuity"]', 1)).renamed(RENAMED)
    for marks, is_renamed in ([], True), ([('["begun_late","teller"]', 1)], False):
        (begun := check(*marks)).renamed(TIPPED)
        assert bool(begun.renamed(RENAMED)) == is_renamed
    stored = (
        b'{"$doubts":{"lost":{"tip":"gratuity"},"converted":[2],"unconverted":[1],"awaits":["a","b","AQ=="]},"id":1}'
    )
    assert split_doubts(stored) == (b'{"id":1}', Doubts({"tip": "gratuity"}, [2], [1], ("a", "b", b"\1")))


def declaring(data, **options):
    """Return an app that declares its events as a dict with the members of `data`, and publishes that."""
    app = App("orders", **options)
    placed = app.event("placed", TypedDict("Placed", dict.fromkeys(data, int)))

    @app.command
    def place(id: str) -> None:
        placed.publish(id, data)

    return app


async def outcome(billing, id_):
    """Return the euros that were charged for an order, or None if it is a dead letter."""

    async def has_run():
        return id_ in await billing.charged() or billing.listed("dead_letters")

    await until(has_run)
    return (await billing.charged()).get(id_)


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("first", "second"),
    [
        (lambda: orders_app(TIPPED, is_declared=False), lambda: orders_app(RENAMED, is_declared=False)),
        (lambda: declaring(TIPPED), lambda: declaring(PLAIN)),
        (lambda: orders_app(Sale(10, 5)), lambda: orders_app(placed_with(cls="Other")(10))),
    ],
    ids=["dict", "declared_dict", "declared_class"],
)
async def test_a_subscriber_remembers_a_field_through_a_restart(tmp_path, first, second):
    for source, id_, euros in (first, "a", 15), (second, "b", None):
        async with served(source(), tmp_path) as orders, served(billing_app(orders.url, Sale), tmp_path) as billing:
            await orders.place(id_)
            assert await outcome(billing, id_) == euros


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("old", "migrations", "euros"),
    [
        ({"euros": 10, "gratuity": 5}, [], None),
        ({"euros": 10, "gratuity": 5}, [Migration(1, "Placed", renamed={"gratuity": "tip"})], 15),
        ({"euros": 10, "gratuity": 5}, [Migration(1, "Placed", dropped=["gratuity"])], 10),
        (PLAIN, [], 10),
    ],
)
async def test_a_declared_dict_s_backlog_is_refused_only_for_a_former_name(tmp_path, old, migrations, euros):
    async with served(declaring(old), tmp_path) as orders:
        await orders.place("a")
    source = declaring(TIPPED, migrations=migrations)
    async with (
        served(source, tmp_path) as orders,
        served(billing_app(orders.url, placed_with("tip")), tmp_path) as billing,
    ):
        assert await outcome(billing, "a") == euros


def test_a_dict_that_loses_a_declared_member_is_refused_before_its_new_schema_is_known():
    billing = billing_app((), Sale)
    with billing.test(together=[source := declaring(TIPPED)]) as test:
        source.code.commands["place"].call_sync("a")
        test.of(source).restart(later := declaring(PLAIN))
        with pytest.raises(Refuse, match="lacks `tip`, which its source has had"):
            later.code.commands["place"].call_sync("b")


def release_of(cls, number):
    app = App("orders")

    @app.command
    def place(id: str) -> None:
        app.publish("placed", id, cls(number))

    @app.command(name=f"release_{number}")
    def nothing() -> None: ...

    return app


@pytest.mark.parametrize(("old_fields", "is_refused"), [((), False), (("gratuity",), True)])
def test_a_rollback_of_the_source_loses_a_field_only_if_it_undoes_a_rename(old_fields, is_refused):
    old, new, billing = (
        release_of(placed_with(*old_fields), 1),
        release_of(placed_with("tip"), 2),
        billing_app((), Sale),
    )
    with billing.test(together=[old]) as test:
        test.of(old).restart(new)
        new.code.commands["place"].call_sync("a")
        test.of(old).restart(old)
        if is_refused:
            with pytest.raises(Refuse, match="lacks `tip`"):
                old.code.commands["place"].call_sync("b")
        else:
            old.code.commands["place"].call_sync("b")
            assert billing.code.queries["charged"].call_sync() == {"a": 2, "b": 1}


def test_a_class_that_omits_its_defaults_has_lost_nothing():
    check, stamp = (
        FieldCheck(billing_app(NOWHERE, Sale).code, "orders"),
        undeclared(App("orders").code).stamp_of(Sale(1)),
    )
    events = [EventView(1, 10, "placed", "a", each, stamp=stamp) for each in (TIPPED, PLAIN | {"note": "x"})]
    assert [doubts_of(check.checked(0, each)) for each in events] == [Doubts()] * 2


@pytest.mark.parametrize("has_earlier_reads", [False, True])
def test_one_object_proves_nothing_if_earlier_ones_were_read_unchecked(has_earlier_reads):
    code, marks = subscriber("event").app.code, MarkLog({})
    if has_earlier_reads:
        marks.note_earlier_reads("teller")
    check = MemberCheck(event_reader(code.commands["charge"]).declared, (), ("teller", "sold"), marks)
    check.renamed(TIPPED)
    assert bool(check.renamed({"euros": 10, "coupon": 5})) != has_earlier_reads
    for _ in range(1_100):
        check.renamed(TIPPED)
    assert check.renamed(RENAMED) == {"tip": "gratuity"}
