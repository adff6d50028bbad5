"""A subscriber notices the fields that its source has lost, and the source knows which reader uses which."""

from dataclasses import dataclass, field, make_dataclass
from typing import Literal, TypedDict

import msgspec
import pytest
from pydantic import AliasChoices, BaseModel, Field, create_model

from ropewalk import App, Refuse
from ropewalk.app import Migration
from ropewalk.app.callables.calls.event_handlers import fields_read_by
from ropewalk.app.database.evolution.stamps import undeclared
from ropewalk.app.database.transactions.registered_readers import registration_call, registrations_in
from ropewalk.app.node.background.field_check import FieldCheck
from ropewalk.core.event_fields import ReadField, SchemaFields
from ropewalk.core.limits import READS_BYTES_MAX
from ropewalk.events.positions import Positions
from ropewalk.http.builtin_routes.event_routes import EventView
from tests.access.secured import secured
from tests.app.teams import billing_app, orders_app, placed_with, served
from tests.support.waiting import until

pytestmark = pytest.mark.anyio

TIPPED, RENAMED = placed_with("street", "tip")(10, 100, 5), placed_with("street", "gratuity")(10, 100, 5)
VIEW = placed_with("tip", "voucher", cls="Order")
STRICT_VIEW, BOTH_NAMES = placed_with("tip", cls="Order"), placed_with("tip", "gratuity", cls="Order")
NOWHERE = "http://127.0.0.1:1"


def registered(source):
    """Return the paths that billing has registered at a source."""
    stores = [each.partition.machine.store for each in source.node.replicas]
    return [[each.path for each in reads["placed"]] for store in stores for _, reads in registrations_in(store)]


async def charge_first_order(folder, *, is_declared=True):
    async with (
        served(orders_app(TIPPED, is_declared=is_declared), folder) as orders,
        served(billing_app(orders.url, VIEW), folder) as billing,
    ):
        await orders.place("a")
        assert await billing.charged("a") == {"a": 15}
        assert billing.listed("subscriber_fields") == []


@pytest.mark.parametrize("is_declared", [False, True])
async def test_an_event_with_a_renamed_field_is_a_dead_letter_and_one_notice(tmp_path, caplog, is_declared):
    await charge_first_order(tmp_path, is_declared=is_declared)
    async with (
        served(orders_app(RENAMED, is_declared=is_declared), tmp_path) as orders,
        served(billing_app(orders.url, VIEW), tmp_path) as billing,
    ):
        await orders.place("b", "c")
        await until(lambda: any("2 dead letters" in each for each in billing.listed("dead_letters")))
        assert await billing.charged() == {"a": 15}
        [notice] = billing.listed("subscriber_fields")
    assert notice.startswith("orders has renamed or dropped `tip` in its events 'placed'. charge of billing gets")
    assert [each for each in caplog.messages if "renamed or dropped" in each] == [notice]


async def test_a_strict_handler_s_dead_letter_can_be_retried_only_once_it_reads_the_new_name(tmp_path, caplog):
    await charge_first_order(tmp_path)
    async with served(orders_app(RENAMED), tmp_path) as orders:
        await orders.place("b")
        async with served(billing_app(orders.url, STRICT_VIEW, strict=True), tmp_path) as billing:
            await until(lambda: billing.listed("dead_letters"))
            await billing.command("dead-letters", "retry")
            await until(
                lambda: sum("Its Placed has euros, street, gratuity" in each for each in caplog.messages) == 2
            )
            assert await billing.charged() == {"a": 15}
        both = billing_app(orders.url, BOTH_NAMES, strict=True, accept_dropped=["tip", "gratuity"])
        async with served(both, tmp_path) as billing:
            await billing.command("dead-letters", "retry")
            await orders.place("c")
            await billing.charged("b")
            assert await billing.charged("c") == {"a": 15, "b": 15, "c": 15}
            assert billing.listed("subscriber_fields") == []


@pytest.mark.parametrize("is_declared", [False, True])
async def test_a_backlog_from_before_a_rename_is_a_dead_letter_for_a_handler_of_the_new_name(tmp_path, is_declared):
    async with served(orders_app(TIPPED, is_declared=is_declared), tmp_path) as orders:
        await orders.place("a")
    async with (
        served(orders_app(RENAMED, is_declared=is_declared), tmp_path) as orders,
        served(billing_app(orders.url, placed_with("gratuity", cls="Order"), strict=True), tmp_path) as billing,
    ):
        await orders.place("b")
        assert await billing.charged("b") == {"b": 15}
        await until(lambda: billing.listed("dead_letters"))


@pytest.mark.parametrize("is_declared", [False, True])
@pytest.mark.parametrize(("new_name", "euros", "notices"), [("gratuity", 15, 0), ("gratuty", 10, 1)])
async def test_a_rename_with_both_names_listed_is_exact_or_else_a_notice(
    tmp_path, is_declared, new_name, euros, notices
):
    listed = ["tip", new_name]
    for data, id_ in (TIPPED, "a"), (RENAMED, "b"):
        async with (
            served(orders_app(data, is_declared=is_declared), tmp_path) as orders,
            served(
                billing_app(orders.url, placed_with(*listed, cls="Order"), strict=True, accept_dropped=listed),
                tmp_path,
            ) as billing,
        ):
            await orders.place(id_)
            charged, texts = await billing.charged(id_), billing.listed("subscriber_fields")
        assert len(texts) == (notices if data is RENAMED else 0)
    assert charged == {"a": 15, "b": euros}
    assert all("none of the fields in `accept_dropped`: `tip`, `gratuty`" in each for each in texts)


async def test_a_strict_handler_s_field_that_a_declared_dict_never_had_is_a_notice_and_a_dead_letter(tmp_path):
    source = App("orders")
    placed = source.event("placed", TypedDict("Placed", {"euros": int, "gratuity": int}))

    @source.command
    def place(id: str) -> None:
        placed.publish(id, {"euros": 10, "gratuity": 5})

    async with (
        served(source, tmp_path) as orders,
        served(billing_app(orders.url, STRICT_VIEW, strict=True), tmp_path) as billing,
    ):
        [notice] = await until(lambda: billing.listed("subscriber_fields"))
        assert await until(lambda: registered(orders)) == [["", "euros", "tip"]]
        await orders.place("a")
        await until(lambda: billing.listed("dead_letters"))
        assert await billing.charged() == {}
    assert "declares no such field. charge of billing gets dead letters." in notice


async def test_a_migration_of_a_source_on_the_same_nodes_gives_a_strict_handler_the_new_name(tmp_path):
    async with served(orders_app(TIPPED), tmp_path) as orders:
        await orders.place("a")
    source = orders_app(RENAMED, migrations=[Migration(1, "Placed", renamed={"tip": "gratuity"})])
    billing = billing_app((), placed_with("gratuity", cls="Order"), strict=True)
    async with served(source, tmp_path, together=[billing]):
        assert await until(billing.code.queries["charged"].call) == {"a": 15}


def handle_strictly(view, data):
    billing = App("billing")

    @billing.subscribe("orders", "placed", strict=True)
    def charge(id: str, order: view) -> None: ...

    with billing.test(together=[App("orders")]) as test:
        test.receive("orders", "placed", "a", data)


def test_a_strict_handler_refuses_only_an_event_in_which_a_default_would_be_read():
    def basket(line):
        return make_dataclass(f"{line.__name__}Basket", [("lines", list[line])])

    handle_strictly(basket(STRICT_VIEW), basket(type(TIPPED))([TIPPED]))
    handle_strictly(basket(STRICT_VIEW), basket(type(RENAMED))([]))
    with pytest.raises(Refuse, match=r"lacks `lines\[\].tip`. Its Placed has euros, street, gratuity.*list both"):
        handle_strictly(basket(STRICT_VIEW), basket(type(RENAMED))([RENAMED]))


def tagged_struct(tag, *names):
    return msgspec.defstruct(tag, [(each, int, 0) for each in names], tag=True)


def tagged_model(tag, *names):
    return create_model(tag, type=(Literal[tag], tag), **dict.fromkeys(names, (int, 0)))


@pytest.mark.parametrize("member", [tagged_struct, tagged_model])
def test_a_strict_handler_needs_only_the_fields_of_the_union_s_member_that_it_gets(member):
    view = member("Card", "fee") | member("Cash", "change")
    handle_strictly(view, member("Cash", "change")())
    with pytest.raises(Refuse, match="lacks `fee`"):
        handle_strictly(view, member("Card", "charge")())


async def test_a_required_field_that_the_source_lacks_is_a_notice_before_any_event(tmp_path):
    view = make_dataclass("Placed", [("euros", int), ("cents", int)])
    async with (
        served(orders_app(TIPPED), tmp_path) as orders,
        served(billing_app(orders.url, view), tmp_path) as billing,
    ):
        [notice] = await until(lambda: billing.listed("subscriber_fields"))
    assert notice.startswith("billing requires `cents` in the events 'placed', but orders declares no such field.")


@pytest.mark.parametrize("partitions", [1, 3])
async def test_schema_check_names_the_reader_that_a_deploy_would_hurt_until_it_is_forgotten(tmp_path, partitions):
    retyped = make_dataclass("Placed", [("euros", int | None), ("tip", int)])(10, 5)
    async with served(orders_app(TIPPED), tmp_path, partitions=partitions) as orders:
        async with served(billing_app(orders.url, VIEW), tmp_path):
            assert await until(lambda: registered(orders)) == [["", "euros", "tip"]]
        releases = [placed_with("tip")(1), RENAMED, retyped]
        warnings = [(await orders.schema_check(orders_app(each))).events for each in releases]
        assert warnings == [
            [],
            ["billing reads `tip` of the events 'placed', which this code's events lack."],
            ["billing reads `euros` of the events 'placed' as integer, and this code's may be null."],
        ]
        assert (await orders.schema_check(orders_app(TIPPED, kind="ordered"))).events == [
            "billing handles the events 'placed', which this code doesn't declare."
        ]
        assert (await orders.command("readers", "forget", "billing")).exit_code == 0
        assert (await orders.schema_check(orders_app(RENAMED))).events == []


async def test_schema_check_of_undeclared_events_names_a_migration_of_a_field_that_is_read(tmp_path):
    async with (
        served(orders_app(TIPPED, is_declared=False), tmp_path) as orders,
        served(billing_app(orders.url, VIEW), tmp_path),
    ):
        await orders.place("a")
        await until(lambda: registered(orders) == [["", "euros", "tip"]])
        migrations = [Migration(1, "Placed", dropped=["street"]), Migration(2, "Placed", renamed={"tip": "gratuity"})]
        data = placed_with("gratuity")(1)
        report = await orders.schema_check(orders_app(data, is_declared=False, migrations=migrations))
    assert report.events == ["billing reads `tip` of the events 'placed', which migration 2 renames or drops."]
    assert "Declare the events" in report.unchecked[0]


async def test_schema_check_compares_with_the_new_code_of_a_subscriber_on_the_same_nodes(tmp_path):
    billing = billing_app((), VIEW)
    async with served(orders_app(TIPPED), tmp_path, together=[billing]) as orders:
        await orders.place("a")
        await until(billing.code.queries["charged"].call)
        releases = [billing_app((), each) for each in (VIEW, placed_with("gratuity", cls="Order"))]
        assert [(await orders.schema_check(orders_app(RENAMED), each)).events for each in releases] == [
            ["billing reads `tip` of the events 'placed', which this code's events lack."],
            [],
        ]


async def test_a_reader_without_a_registration_is_not_checked_either_if_no_event_is_declared(tmp_path):
    async with served(orders_app(TIPPED, is_declared=False), tmp_path) as orders:
        await orders.client.post("/events/0/cursor", json={"reader": "old", "through": 0})
        report = await orders.schema_check(orders_app(TIPPED, is_declared=False))
    assert report.unchecked == ["The events that go to old, which has not registered what it reads."]


async def test_a_reader_has_one_bounded_registration_and_one_without_any_is_not_checked(tmp_path):
    async with served(orders_app(TIPPED), tmp_path) as orders:

        async def commit(reader, *paths):
            reads = {"reads": {"placed": [{"path": each} for each in paths]}} if paths else {}
            response = await orders.client.post("/events/0/cursor", json={"reader": reader, "through": 0, **reads})
            return response.status_code

        assert [await commit("search", "tip"), await commit("search", "euros"), await commit("old")] == [200] * 3
        assert await commit("search", *["tip"] * (READS_BYTES_MAX // 10)) == 400
        assert await commit("search", "tip\x1b[2J") in (400, 422)
        assert registered(orders) == [["euros"]]
        report = await orders.schema_check(orders_app(RENAMED))
    assert report.events == []
    assert report.unchecked == ["The events that go to old, which has not registered what it reads."]


async def test_a_key_that_only_reads_events_registers_under_its_own_name(tmp_path):
    async with secured(orders_app(TIPPED).service(), tmp_path) as source:
        key = (await source.key("team", "subscriber"))["authorization"].removeprefix("Bearer ")
        async with billing_app(source.url, VIEW, api_key=key, ca=source.folder / "ca.pem").open("memory:"):
            store = source.node.replicas[0].partition.machine.store
            assert await until(lambda: [reader for reader, _ in registrations_in(store)]) == ["billing@key:team"]


def verdicts(view, *events):
    """Return for each partition and data whether a subscriber then reports a lost field."""
    check = FieldCheck(billing_app(NOWHERE, view).code, "orders")
    source, results = App("orders"), []
    for time_ns, (partition, data) in enumerate(events, 10):
        event = EventView(1, time_ns, "placed", "a", None, stamp=undeclared(source.code).stamp_of(data))
        check.checked(partition, event)
        results.append(any(check.notices("orders", check.marks.new)))
    return results


def test_a_new_field_that_one_partition_sends_before_another_is_not_lost():
    old = placed_with()(1)
    assert verdicts(VIEW, (0, old), (1, old), (0, TIPPED), (1, old), (1, TIPPED)) == [False] * 5


def test_a_field_is_lost_also_in_a_partition_that_had_no_event_before():
    assert verdicts(VIEW, (0, TIPPED), (1, RENAMED), (0, RENAMED), (0, TIPPED)) == [False, True, True, False]


def test_a_field_that_only_one_class_of_a_kind_has_is_not_lost():
    assert verdicts(VIEW, (0, TIPPED), (0, placed_with(cls="Reordered")(1)), (0, {"euros": 1})) == [False] * 3


def test_a_field_is_not_lost_if_an_alias_reads_its_new_name():
    class Placed(BaseModel):
        tip: int = Field(0, validation_alias=AliasChoices("tip", "gratuity"))

    assert verdicts(Placed, (0, TIPPED), (0, RENAMED), (0, placed_with()(1))) == [False, False, True]


@dataclass
class Part:
    name: str
    parts: "list[Part]" = field(default_factory=list)  # noqa: UP037


def test_nested_fields_have_paths_and_can_be_lost():
    def basket(line):
        return make_dataclass("Basket", [("lines", list[line]), ("stock", dict[str, Part], field(default=None))])

    code = billing_app(NOWHERE, basket(VIEW)).code
    paths = {each.path: is_required for each, is_required in fields_read_by(code, code.commands["charge"])}
    assert [path for path in paths if paths[path]] == ["lines", "lines[].euros"]
    assert {"lines[].tip", "stock{}.name", "stock{}.parts"} < paths.keys()
    events = [(0, basket(type(each))([each], {})) for each in (TIPPED, RENAMED)]
    assert verdicts(basket(VIEW), *events) == [False, True]


@pytest.mark.parametrize(
    ("schema", "is_lacking"),
    [
        ({"type": "object", "properties": {"euros": {}}}, True),
        ({"type": "integer"}, True),
        ({"anyOf": [{"type": "null"}, {"properties": {"tip": {}}}]}, False),
        ({"type": "object"}, False),
        ({"properties": {}, "additionalProperties": True}, False),
        ({"$ref": "#/$defs/A", "$defs": {"A": {"anyOf": [{"$ref": "#/$defs/A"}]}}}, False),
        ({"$ref": 5, "$defs": []}, False),
        ({}, False),
    ],
)
def test_a_schema_lacks_a_field_only_if_it_lists_all_members(schema, is_lacking):
    assert SchemaFields(schema).lacks(ReadField("tip")) is is_lacking


def test_stored_marks_and_registrations_keep_their_meaning():
    marks = Positions(
        {
            'events:mark:["written","orders","placed","tip","Placed","0"]': 1_800_000_000 * 10**9,
            'events:mark:["written","orders","placed","voucher","Placed","0"]': 1,
            'events:mark:["declared","orders","placed","fee"]': 1,
        }
    ).marks
    code = billing_app(NOWHERE, placed_with("tip", "voucher", "fee")).code
    [_, _, *optional] = FieldCheck(code, "orders").reads("orders", marks)["placed"]
    assert registration_call("billing", {"placed": optional}).arguments == (
        b'{"command":"","cancels":true,"reader":"billing","reads":{"placed":'
        b'[{"path":"tip","types":["integer"]},{"path":"fee","types":["integer"]}]}}'
    )
