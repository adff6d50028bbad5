"""Calls run near their rows, and a retry meets its reply whichever rule has routed it."""

import asyncio
import runpy
from dataclasses import dataclass, field
from datetime import date, timedelta
from functools import partial
from types import SimpleNamespace
from typing import Annotated
from uuid import UUID, uuid4

import msgspec
import pytest
from pydantic import AfterValidator, BaseModel, Field, StringConstraints

from ropewalk import App, Refuse
from ropewalk.app.database.limits import RESULT_BYTES_MAX
from ropewalk.app.database.rows.arguments.codecs import Codec
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.state_machine.spanning_commands import retries
from ropewalk.app.state_machine.spanning_commands.retries import RuleHistory
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Request
from ropewalk.core.partitioning import PartitionId
from tests.app.data_tools.test_export import run
from tests.app.state_machine.spanning_commands.test_commands import until_unlocked

PAIRS = [(str(UUID(int=number)), f"Payee-{number}") for number in range(8)]


@dataclass
class Account:
    id: str
    notes: list[int] = field(default_factory=list)


class Order(msgspec.Struct, rename="camel"):
    note: str
    order_id: UUID = msgspec.field(default_factory=uuid4)


class Form(BaseModel):
    count: int
    account: str = Field(alias="Account")


@pytest.mark.parametrize(
    ("first", "json", "key"),
    [
        (str, '"ada"', "ada"),
        (str | None, "null", None),
        (UUID, f'"{UUID(int=7)}"', UUID(int=7)),
        (int, "7", "second"),
        (date, '"2027-01-01"', "second"),
        (list[str], '["ada"]', "second"),
        (Account, '{"id": "ada"}', "ada"),
        (Order, f'{{"note": "", "orderId": "{UUID(int=7)}"}}', UUID(int=7)),
        (Form, '{"count": 1, "Account": "ada"}', "ada"),
    ],
)
def test_the_default_rule_takes_the_first_argument_that_can_be_a_key(first, json, key):
    app = App("shop")
    app.table(Account)
    app.table(Order, key="order_id")

    @app.command
    def act(one: first, two: str) -> None: ...

    call = act.call_from(f'{{"one": {json}, "two": "second"}}'.encode())
    assert act.routing_rule.key_of(call.arguments) == encode_key(key).hex()


def ledger(hint=None, source_type=str, target_type=str):
    app = App("ledger")
    accounts, orders = app.table(Account), app.table(Order, key="order_id")

    @app.command(partition_by=hint)
    def pay(source: source_type, target: target_type, size: int = 1) -> str:
        note(target.lower(), 0)
        return str(len(accounts[target.lower()].notes)) * size

    @app.command
    def note(id: str, number: int) -> list[int]:
        (accounts.get(id) or accounts.add(Account(id))).notes.append(number)
        return accounts[id].notes

    @app.command
    def note_for(reason: str, id: str, number: int) -> None:
        note(id, number)

    @app.command
    def plan(id: str) -> list[str]:
        return [note_for.using(after=timedelta(hours=1)).enqueue(str(number), id, number) for number in range(5)]

    @app.command
    def cancel(run: str) -> None:
        app.cancel(run)

    @app.command
    def order(row: Order) -> UUID:
        return orders.add(row).order_id

    return SimpleNamespace(**locals())


def spans(test, name):
    return sum(each.machine.contention[name, "", "spans"] for each in test._partitions)


def pay_all(code, prefix=""):
    return {code.pay.using(key=prefix + target).call_sync(source, target) for source, target in PAIRS}


LOWER = Annotated[str, AfterValidator(str.lower)]


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize(
    "versions",
    [
        [(), ("target",), ("size",), ()],
        [("source",), ("source", UUID)],
        [(None, UUID), ()],
        [("target", str, LOWER), (None, str, LOWER)],
    ],
)
def test_a_retry_meets_its_reply_after_deploys_that_change_its_home(versions, partitions):
    codes = [ledger(*each) for each in versions]
    with codes[0].app.test(partitions=partitions) as test:
        for deploys, code in enumerate(codes):
            if deploys:
                test.advance(hours=5)
                test.restart(code.app)
            for number in range(deploys + 1):
                assert pay_all(code, str(number)) == {str(number + 1)}


def recased(text: str, *, lower: bool) -> str:
    return text.lower() if lower else text


def tidier(function):
    class Tidier:
        @classmethod
        def tidy(cls, text: str) -> str:
            return function(text)

    return Tidier


def validated(function):
    return Annotated[str, AfterValidator(function)]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (validated(str.strip), LOWER),
        (validated(tidier(str.strip).tidy), validated(tidier(str.lower).tidy)),
        (validated(lambda text: text.strip()), validated(partial(recased, lower=True))),
        (validated(partial(recased, lower=False)), validated(partial(recased, lower=True))),
        (validated(str.strip), Annotated[str, StringConstraints(to_lower=True), AfterValidator(str.strip)]),
    ],
)
def test_a_retry_meets_its_reply_after_a_deploy_that_changes_the_validator_of_its_key(before, after):
    old, new = ledger("target", str, before), ledger("target", str, after)
    with old.app.test(partitions=4) as test:
        pay_all(old)
        test.restart(new.app)
        assert pay_all(new) == {"1"}


@pytest.mark.parametrize("later", [("target", str, str), ("target", str, validated(str.upper)), ("source",)])
def test_a_retry_does_not_run_again_if_no_code_can_compute_its_earlier_key(later):
    old, new = ledger("target", str, LOWER), ledger(*later)
    with old.app.test(partitions=4) as test:
        pay_all(old)
        test.restart(new.app)
        for source, target in PAIRS:
            with pytest.raises(Refuse, match="used before"):
                new.pay.using(key=target).call_sync(source, target)


def test_a_retry_meets_its_reply_after_a_release_whose_validator_differs_unseen(monkeypatch):
    settings = SimpleNamespace(lower=False)
    old, new = (ledger("target", str, validated(lambda text: recased(text, lower=settings.lower))) for _ in range(2))
    with old.app.test(partitions=4) as test:
        pay_all(old)
        settings.lower = True
        monkeypatch.setenv("ROPEWALK_RELEASE", "next")
        test.restart(new.app)
        assert pay_all(new) == {"1"}


def test_after_another_release_a_built_in_validator_asks_no_other_partition(monkeypatch):
    old, new = (ledger("target", str, validated(str.lower)) for _ in range(2))
    with old.app.test(partitions=4) as test:
        pay_all(old)
        monkeypatch.setenv("ROPEWALK_RELEASE", "next")
        test.restart(new.app)
        assert (pay_all(new), pay_all(new, "later"), spans(test, "pay")) == ({"1"}, {"2"}, 0)


RELEASE = """
def tidy(text):
    return text.strip()  {comment}

def act(id: Annotated[str, AfterValidator(lambda text: tidy(text).{method}())]) -> int:
    return {result}
"""


def test_only_a_change_of_a_validator_changes_its_checksum(tmp_path):
    def checksum(comment="", method="lower", result=1):
        (file := tmp_path / f"{uuid4().hex}.py").write_text(comment + RELEASE.format(**locals()))
        names = runpy.run_path(str(file), {"Annotated": Annotated, "AfterValidator": AfterValidator})
        return Codec(names["act"].__annotations__["id"]).validators_checksum

    assert checksum() == checksum(comment="# New.\n", result=2) != checksum(method="upper")


@pytest.mark.parametrize("has_checksums", [True, False], ids=["this release", "0.9.0"])
def test_after_a_deploy_that_changes_no_validator_calls_ask_no_other_partition(has_checksums, monkeypatch):
    old, new = (ledger("target", str, validated(lambda text: text.lower())) for _ in range(2))
    if not has_checksums:
        monkeypatch.setattr(RuleHistory, "_with_checksum", lambda _self, _name, rule: rule)
    with old.app.test(partitions=4) as test:
        pay_all(old)
        monkeypatch.undo()
        test.restart(new.app)
        assert (pay_all(new), pay_all(new, "later")) == ({"1"}, {"2"})
        assert spans(test, "pay") == 0


def test_an_earlier_home_refuses_a_reused_key_and_is_forgotten_with_the_request_ids():
    old, new = ledger(), ledger("target", str, LOWER)
    with old.app.test(partitions=4) as test:
        pay_all(old)
        test.restart(new.app)
        for source, target in PAIRS:
            with pytest.raises(Refuse, match="used before"):
                new.pay.using(key=target).call_sync(source, target, 2)
        assert pay_all(new) == {"1"}
        test.advance(hours=26)
        before = spans(test, "pay")
        assert pay_all(new, "later") == {"2"}
        assert spans(test, "pay") == before > 0


@pytest.mark.parametrize(("size", "pairs"), [(1, PAIRS), (RESULT_BYTES_MAX - 64, PAIRS[:1])])
def test_attempts_that_nodes_with_other_code_send_to_other_homes_take_effect_once(size, pairs):
    codes = [ledger("target"), ledger("size"), ledger()]

    async def attempt(node, code, source, target, home=None):
        call = code.pay.call_from(msgspec.json.encode({"source": source, "target": target, "size": size}))
        partition = node.partitions[code.pay.home_of(call, 4) if home is None else home]
        request = Request(UUID(source).bytes[1:] + b"!", msgspec.msgpack.encode(call))
        return (await partition.submit([request], deadline_s=60)).replies[0] == b'="%s"' % (b"1" * size)

    async def main():
        async with codes[-1].app.open("memory:", partitions=4) as node:
            assert all([await attempt(node, code, *pair) for pair in pairs[:3] for code in codes])
            assert all(await asyncio.gather(*[attempt(node, code, *pair) for pair in pairs[:6] for code in codes]))
            anywhere = [attempt(node, codes[0], *pair, home) for pair in pairs for home in range(4)]
            assert all(await asyncio.gather(*anywhere))
            await until_unlocked(node)

    asyncio.run(main())


def test_a_key_that_validation_draws_does_not_move_a_retry():
    code = ledger()
    assert len({code.order.home_of(code.order.call_from(b'{"row": {"note": ""}}'), 8) for _ in range(20)}) == 1


def test_enqueued_commands_stay_with_their_enqueuer_in_order_and_any_home_cancels_them():
    code = ledger()
    with code.app.test(partitions=4) as test:
        for _, name in PAIRS:
            runs = code.plan.call_sync(name)
            assert name.encode().hex() not in runs[0]
            code.cancel.call_sync(runs[2])
        test.advance(hours=1)
        assert [code.note.call_sync(name, 5) for _, name in PAIRS] == [[0, 1, 3, 4, 5]] * len(PAIRS)
        assert spans(test, "plan") == spans(test, "note_for") == spans(test, "note") == 0 < spans(test, "cancel")


def test_stored_rules_and_inquiries_keep_their_format():
    source, target = b"\x94\xa6source\xa3str\x90\xa0", b"\x94\xa6target\xa3str\x90\xa0"
    store = Overlay(OrderedStore(), {b"u": b"\x92\x81\xa3pay" + target + b"\x80"})
    rules = RuleHistory(store, {"pay": ledger().pay}, PartitionId("ledger", 0, 4), bytes)
    rules.entry_of = {b"id": b"entry"}.get
    rules.begin_record(store, time_ns=7, period_ns=1)
    assert store.get(b"u") == b"\x92\x81\xa3pay" + source + b"\x81\xa3pay\x91\x92" + target + b"\x07"
    finding, keys = b"\xc4\x05entry\x92\x92%b\x07\x92%b\x07" % (source, target), b"\x81\xc4\x03v9f\xc4\x03key"
    store.writes[b"v9f"] = b"key"
    assert rules.answer(b"\x93\xc4\x02id\xa3pay" + target) == b"\x93" + finding + keys
    # Release 0.11 sends no keys, and ignores them.
    for answer, stored_keys in (b"\x92" + finding, {}), (b"\x93" + finding + keys, {b"v9f": b"key"}):
        assert (rules.entry_in(answer, "pay"), rules.keys_elsewhere) == (b"entry", stored_keys)


def test_a_retry_meets_its_reply_if_partition_by_is_removed_from_data_without_stored_rules(monkeypatch):
    old, new = ledger("target"), ledger()
    monkeypatch.setattr(retries, "ROUTES", b"u-elsewhere")
    with old.app.test(partitions=4) as test:
        pay_all(old)
        monkeypatch.undo()
        test.restart(new.app)
        assert pay_all(new) == {"1"}


HINTED = ledger("target")
app = HINTED.app


def test_after_a_split_of_one_partition_retries_meet_their_replies_without_asking_others(tmp_path):
    new, folder = ledger(), tmp_path / "data"
    with app.open(f"sqlite:{folder}"):
        pay_all(HINTED)
    assert run("split", f"{__name__}:app", "--folder", folder, "--partitions", 4).exit_code == 0
    with new.app.open(f"sqlite:{folder}"):
        assert (pay_all(new), pay_all(new, "later")) == ({"1"}, {"2"})
    assert not any(each["pay", "(request ids)", "spans"] for each in new.app.code.contention.values())
