"""No reader of the log can test a guess of a command's secret, and a retry still gets its first reply.

stored/keyed-checksums.zlib has the logs of `clinic` on 2027-01-01, after `admit` under the key "a".
"""

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated

import msgspec
import pytest

from ropewalk import App, Refuse
from ropewalk.app import Encoded
from ropewalk.app.database.rows.serialization import sealed_values
from ropewalk.core.codec import checksum
from tests.app.database.transactions.test_cancelled_timers import load_sample
from tests.app.state_machine.spanning_commands.test_routing import PAIRS, ledger, pay_all
from tests.app.test_secret_copies import BOTH, NEW, OLD, ROTATION, SECRET, clinic, new_process  # noqa: F401
from tests.cli.test_archive import run
from tests.cli.test_restore_records import back_up

APP = clinic()
app = APP.app


@dataclass
class Card:
    id: str
    pin: Annotated[str, Encoded(OLD.encrypt, OLD.decrypt)]


def confirms_guess(test, function, *arguments):
    guess = checksum(msgspec.msgpack.encode(function._call_of(arguments, {})))
    return guess[:8] in msgspec.msgpack.encode(test._logs)


def check_retries(c):
    """A second run of `admit` would be refused, since its row exists."""
    c.admit.using(key="a").call_sync("ada", SECRET)
    with pytest.raises(Refuse, match="used before"):
        c.admit.using(key="a").call_sync("ada", "gout")


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("is_encoded", [True, False])
def test_only_an_app_without_secrets_has_plain_checksums(partitions, is_encoded):
    c = clinic(None if is_encoded else False)
    with c.app.test(partitions=partitions) as test:
        for _ in range(2):
            c.admit.using(key="a").call_sync("ada", SECRET)
        with pytest.raises(Refuse, match="exists"):
            c.admit.call_sync("ada", "gout")
        assert [confirms_guess(test, c.admit, "ada", each) for each in (SECRET, "gout")] == [not is_encoded] * 2


def test_plain_checksums_of_release_0_11_verify_beside_keyed_ones(monkeypatch):
    c = clinic()
    with c.app.test() as test:
        with monkeypatch.context() as patch:
            patch.setattr("ropewalk.app.state_machine.execution.evaluation.key_for_new_requests", lambda *_: b"")
            c.admit.using(key="a").call_sync("ada", SECRET)
        c.admit.call_sync("ben", SECRET)
        assert [confirms_guess(test, c.admit, each, SECRET) for each in ("ada", "ben")] == [True, False]
        check_retries(c)


@pytest.mark.parametrize(
    "deploys",
    [
        [(Encoded(BOTH.encrypt, BOTH.decrypt), ROTATION), (Encoded(NEW.encrypt, NEW.decrypt), ROTATION)],
        [(Encoded(None, OLD.decrypt), ()), (False, ())],
    ],
    ids=["new_key", "no_encoding"],
)
def test_a_retry_outlives_a_split_and_the_users_key(deploys, new_process):  # noqa: F811
    c, runs = clinic(), []

    def touch(id: str) -> None:
        runs.append(id)

    def with_touch(c):
        c.touch = c.app.command(touch)
        return c

    with with_touch(c).app.test() as test:
        for name in "abcd":
            c.touch.using(key=name).call_sync(name)
        test.split(partitions=4)
        for options in deploys:
            new_process()
            test.restart((c := with_touch(clinic(*options))).app)
            test.advance(minutes=1)
            for name in "abcd":
                c.touch.using(key=name).call_sync(name)
        assert runs == [*"abcd"]


@pytest.mark.parametrize("options", [(), (f"{__name__}:app", "--partitions", "4")], ids=["whole", "divided"])
def test_a_retry_outlives_a_restore(tmp_path, options, new_process):  # noqa: F811
    async def fill():
        async with app.open("memory:") as node:
            await APP.admit.using(key="a").call("ada", SECRET)
            await back_up(node, tmp_path / "backup")

    asyncio.run(fill())
    new_process()
    run("restore", tmp_path / "backup", *options, "--engine", engine := f"sqlite:{tmp_path}/data")
    new_process()
    with app.open(engine):
        check_retries(APP)


def test_a_retry_meets_its_reply_in_a_partition_with_another_key(new_process, monkeypatch):  # noqa: F811
    old, new = ledger("target"), ledger()
    for each in old, new:
        each.app.table(Card)
    with monkeypatch.context() as apart:
        # As if each leader had a process of its own.
        apart.setattr("ropewalk.app.database.transactions.key_ring.load_keys", lambda *_: new_process())
        with old.app.test(partitions=4) as test:
            pay_all(old)
            assert len({key for each in test._partitions for key, _ in each.machine.store.items(b"v", b"w")}) == 4
            test.restart(new.app)
            assert pay_all(new) == {"1"}
            source, target = PAIRS[0]
            assert not confirms_guess(test, old.pay, source, target)


def test_code_without_the_encoding_does_not_invite_a_second_run(new_process, monkeypatch):  # noqa: F811
    def charge(cents: int) -> None: ...

    def shop(*tables):
        app = App("shop")
        for each in tables:
            app.table(each)
        return app, app.command(charge)

    (old, pay), (new, pay_later) = shop(), shop(Card)
    with old.test() as test:
        test.restart(new)
        pay_later.using(key="after").call_sync(1)
        new_process()
        monkeypatch.setattr(sealed_values, "class_of_tag", lambda _: None)
        test.restart(old)
        with pytest.raises(Refuse, match="may have taken effect"):
            pay.using(key="after").call_sync(1)


def test_a_stored_keyed_checksum_verifies():
    c = clinic()
    with c.app.test(now=datetime(2027, 1, 1, 1, tzinfo=UTC)) as test:
        load_sample(test, "keyed-checksums.zlib")
        check_retries(c)
        assert not confirms_guess(test, c.admit, "ada", SECRET)
