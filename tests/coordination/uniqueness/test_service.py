"""A value has one owner, whoever asks at once and whatever fails."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk import Entry, open_engine, open_node
from ropewalk.coordination.uniqueness.machine import ATTEMPTS_MAX, Claim, Command, Owned, Settle, apply
from ropewalk.coordination.uniqueness.service import claimed, has_unique, with_unique
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.problems import Problem
from ropewalk.runtime.node.node import Node
from tests.runtime.served import counters

TERMS = CallOptions()
owners, attempts = st.sampled_from("ab"), st.sampled_from("123")
commands = st.builds(Claim, st.just("v"), owners, attempts) | st.builds(Settle, st.just("v"), attempts, st.booleans())


@given(st.lists(commands))
def test_a_value_that_is_used_never_changes_its_owner(given_commands: list[Command]) -> None:
    values: dict[str, Owned] = {}
    for position, command in enumerate(given_commands):
        before = values.get("v")
        applied = apply(values, Entry(command, time_ns=0, position=position))
        values = {key: owned for key, owned in (values | dict(applied.writes)).items() if owned is not None}
        if before is not None and (before.is_used or isinstance(command, Claim)):
            assert values["v"].owner == before.owner
        assert applied.reply == (values["v"].owner if values else "")


def test_attempts_that_never_end_take_no_more_room_and_free_nothing() -> None:
    values: dict[str, Owned] = {}
    for attempt in range(ATTEMPTS_MAX + 2):
        values |= dict(apply(values, Entry(Claim("v", "a", str(attempt)), time_ns=0, position=attempt)).writes)
        assert len(values["v"].attempts) <= ATTEMPTS_MAX
    for attempt in range(ATTEMPTS_MAX + 2):
        values |= dict(apply(values, Entry(Settle("v", str(attempt), is_used=False), time_ns=0, position=99)).writes)
    assert apply(values, Entry(Claim("v", "b", "0"), time_ns=0, position=100)).reply == "a"


def test_a_service_without_unique_values_says_so() -> None:
    async def main() -> None:
        async with open_node(counters(), open_engine("memory:")) as node:
            assert not has_unique(node)
            with pytest.raises(Rejected, match="with_unique"):
                await has(node, "ada")

    asyncio.run(main())


def at_a_service(story: Callable[[Node], Awaitable[None]]) -> None:
    async def main() -> None:
        async with open_node(with_unique(counters(partitions=2)), open_engine("memory:")) as node:
            assert has_unique(node)
            await story(node)

    asyncio.run(main())


async def has(node: Node, owner: str) -> bool:
    """Claim the value and use it; return False if another owner has it."""
    with suppress(Problem):
        async with claimed(node, "number", "7", owner=owner, terms=TERMS):
            return True
    return False


async def fail(node: Node, owner: str, error: RopewalkError, *, uses_it: bool = False) -> None:
    """Claim the value, and raise an error before it is known to be used."""
    async with claimed(node, "number", "7", owner=owner, terms=TERMS):
        assert not uses_it or await has(node, owner)
        raise error


def test_a_value_is_free_again_only_if_nothing_happened() -> None:
    async def story(node: Node) -> None:
        for error in (Rejected("no"), NotAccepted("not now")):
            with pytest.raises(type(error)):
                await fail(node, "ada", error)
        assert await has(node, "ben")
        assert not await has(node, "ada")
        assert await has(node, "ben")

    at_a_service(story)


def test_a_value_that_may_be_used_stays_with_its_owner() -> None:
    async def story(node: Node) -> None:
        with pytest.raises(OutcomeUnknown):
            await fail(node, "ada", OutcomeUnknown("perhaps"))
        assert not await has(node, "ben")
        assert await has(node, "ada")

    at_a_service(story)


def test_a_refusal_frees_nothing_that_the_owner_uses_meanwhile() -> None:
    async def story(node: Node) -> None:
        with pytest.raises(Rejected):
            await fail(node, "ada", Rejected("no"), uses_it=True)
        with pytest.raises(Problem, match="7 belongs to ada already") as refused:
            await fail(node, "ben", Rejected("no"))
        assert (refused.value.status, refused.value.name) == (409, "exists")

    at_a_service(story)
