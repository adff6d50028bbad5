"""Gossip over UDP, on this machine: members find each other, tell what they offer, leave, and are missed."""

import asyncio
import logging
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
import uvloop

from ropewalk.errors import Rejected
from ropewalk.net.gossip.messages import Datagram, Member, write
from ropewalk.net.gossip.udp import Members, gossiping, seal
from ropewalk.observability.metrics import REGISTRY
from tests.support.waiting import Wait

KEY, OTHER = "0123456789abcdef", "fedcba9876543210"
PERIOD_S = 0.05
ROOT = Path(__file__).parents[3]


def run(body: Callable[[], Awaitable[None]]) -> None:
    async def scenario() -> None:
        async with asyncio.timeout(60):
            await body()

    asyncio.run(scenario())


def place(members: Members) -> str:
    return f"{members.own.host}:{members.own.port}"


async def until(members: Members, holds: Callable[[list[Member]], bool]) -> list[Member]:
    """The others, once this holds of them."""
    async for there in members.watch():
        if holds(there):
            return there
    raise AssertionError("the block has ended")


def names(there: list[Member]) -> list[str]:
    return [member.name for member in there]


def introduce(name: str, to: Members, key: str) -> None:
    """Send what a member of this name says of itself."""
    introduction = write(Datagram(name, 0, None, [write(Member(name, 0, "127.0.0.1", 9))]))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.sendto(seal(introduction, key.encode()), to.own.address)


def test_members_find_each_other_by_any_that_is_known() -> None:
    async def body() -> None:
        async with (
            gossiping("a", port=0, period_s=PERIOD_S, url="http://a", services=["fhir"]) as a,
            gossiping("b", port=0, period_s=PERIOD_S, join=[place(a)]) as b,
            gossiping("c", port=0, period_s=PERIOD_S, join=[place(b), place(a)]) as c,
        ):
            for members, others in ((a, ["b", "c"]), (b, ["a", "c"]), (c, ["a", "b"])):
                await until(members, lambda there, others=others: names(there) == others)
            [with_fhir] = c.alive("fhir")
            assert (with_fhir.name, with_fhir.url) == ("a", "http://a")

    run(body)


def test_a_seed_that_is_added_later_is_contacted_without_waiting_for_a_period() -> None:
    async def body() -> None:
        async with (
            gossiping("a", port=0, period_s=3_600.0) as a,
            gossiping("b", port=0, period_s=3_600.0, join=[place(a)]),
            gossiping("c", port=0, period_s=3_600.0) as c,
        ):
            await until(a, lambda there: names(there) == ["b"])
            a.join([place(c)])
            await until(a, lambda there: names(there) == ["b", "c"])
            await until(c, lambda there: "a" in names(there))

    run(body)


def test_what_a_member_offers_from_now_on_reaches_the_others() -> None:
    async def body() -> None:
        async with (
            gossiping("a", port=0, period_s=PERIOD_S, version="1") as a,
            gossiping("b", port=0, period_s=PERIOD_S, join=[place(a)]) as b,
        ):
            await until(b, lambda there: names(there) == ["a"])
            a.describe(url="http://a", services=["fhir"])
            [found] = await until(b, lambda there: there[0].services == ("fhir",))
            assert (found.url, found.version) == ("http://a", "1")
            with pytest.raises(Rejected, match="512 is most"):
                a.describe(url="u" * 600)

    run(body)


def test_who_leaves_is_gone_at_once_and_not_missed(caplog: pytest.LogCaptureFixture) -> None:
    async def body() -> None:
        async with gossiping("a", port=0) as a:
            async with gossiping("b", port=0, join=[place(a)]):
                await until(a, lambda there: names(there) == ["b"])
            await until(a, lambda there: not there)

    caplog.set_level(logging.INFO, "ropewalk")
    run(body)
    assert caplog.messages[-1] == "a: b has left"


def test_on_uvloop_a_member_that_is_late_goes_on() -> None:
    async def body() -> None:
        async with gossiping("a", port=0, period_s=PERIOD_S) as a:
            for version in "123":
                # Due at once, as after this process stood still. uvloop makes no timer of that.
                a._gossip.due_s = asyncio.get_running_loop().time() - 1.0
                a.describe(version=version)
            async with gossiping("b", port=0, period_s=PERIOD_S, join=[place(a)]):
                await until(a, lambda there: names(there) == ["b"])

    uvloop.run(body())


CHILD = """
import asyncio, sys
from ropewalk.net.gossip.udp import gossiping

async def main():
    async with gossiping("b", port=0, join=[sys.argv[1]], period_s=float(sys.argv[2])) as members:
        async for _ in members.watch():
            pass

asyncio.run(main())
"""


def test_a_member_that_is_killed_is_missed() -> None:
    async def body() -> None:
        async with gossiping("a", port=0, period_s=PERIOD_S) as a:
            with subprocess.Popen([sys.executable, "-c", CHILD, place(a), str(PERIOD_S)], cwd=ROOT) as child:
                try:
                    await until(a, lambda there: names(there) == ["b"])
                finally:
                    child.send_signal(signal.SIGKILL)
            await until(a, lambda there: not there)

    run(body)


def test_only_holders_of_a_key_are_heard() -> None:
    async def body() -> None:
        async with gossiping("a", port=0, key=KEY, other_keys=[OTHER]) as a:
            introduce("without", a, "")
            introduce("with-a-wrong-one", a, "another key of 26 letters")
            introduce("with-the-key", a, KEY)
            introduce("with-the-other", a, OTHER)
            await until(a, lambda there: names(there) == ["with-the-key", "with-the-other"])

    run(body)


def test_another_member_of_the_same_name_is_warned_of_though_the_two_never_meet(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def body() -> None:
        async with (
            gossiping("hub", port=0, period_s=PERIOD_S) as hub,
            gossiping("a", port=0, period_s=PERIOD_S, join=[place(hub)]),
            gossiping("a", port=0, period_s=PERIOD_S, join=[place(hub)]),
        ):
            wait = Wait()
            while "has the same name" not in caplog.text:
                await wait.pause(0)

    run(body)


def test_a_member_that_starts_again_elsewhere_is_no_other_member(caplog: pytest.LogCaptureFixture) -> None:
    async def body() -> None:
        async with gossiping("hub", port=0, period_s=PERIOD_S) as hub:
            introduce("a", hub, "")
            await until(hub, lambda there: names(there) == ["a"])
            async with gossiping("a", port=0, period_s=PERIOD_S, join=[place(hub)]) as again:
                await until(hub, lambda there: there[0].port == again.own.port)

    run(body)
    assert "the same name" not in caplog.text


def test_the_watch_ends_with_the_block() -> None:
    async def watched(members: Members) -> list[list[Member]]:
        return [there async for there in members.watch()]

    async def body() -> None:
        async with asyncio.TaskGroup() as tasks:
            async with gossiping("a", port=0) as a:
                watching = tasks.create_task(watched(a))
                await asyncio.sleep(0)
            assert await watching == [[]]

    run(body)


def test_the_members_are_counted_while_there_is_one() -> None:
    def counted(state: str) -> float | None:
        return REGISTRY.get_sample_value("ropewalk_gossip_members", {"member": "counting", "state": state})

    async def body() -> None:
        async with gossiping("counting", port=0) as a:
            introduce("b", a, "")
            await until(a, lambda there: names(there) == ["b"])
            assert (counted("there"), counted("suspected"), counted("gone")) == (1, 0, 0)
        assert counted("there") is None

    run(body)


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ({"name": "two words"}, "Invalid name"),
        ({"url": "u" * 600}, "512 is most"),
        ({"host": "0.0.0.0"}, "Set `advertise`"),
        ({"host": "0.0.0.0", "advertise": "127.0.0.1"}, "no_access=True"),
        ({"join": ["a:b"]}, "Use HOST, HOST:PORT"),
        ({"join": ["http://a:1"]}, "Use HOST, HOST:PORT"),
        ({"join": [""]}, "Use HOST, HOST:PORT"),
        ({"key": "short"}, "The key has 5 bytes"),
    ],
)
def test_an_argument_that_can_not_be_right_is_refused(arguments: dict[str, object], why: str) -> None:
    async def body() -> None:
        with pytest.raises(Rejected, match=why):
            async with gossiping(**{"name": "a", "port": 0, **arguments}):
                pass

    run(body)


def test_a_port_that_is_taken_is_refused() -> None:
    async def body() -> None:
        async with gossiping("a", port=0) as a:
            with pytest.raises(Rejected, match="Address already in use"):
                async with gossiping("b", port=a.own.port):
                    pass

    run(body)


def test_others_are_told_the_address_that_is_advertised() -> None:
    async def body() -> None:
        async with gossiping("a", port=0, advertise="127.0.0.1:9") as a:
            assert a.own.address == ("127.0.0.1", 9)

    run(body)
