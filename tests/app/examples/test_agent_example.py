"""The example agent, beyond the stories of its guide."""

import asyncio

import pytest

from examples import agent
from examples.agent import account_of, add_credits, app, approve, send, stop
from ropewalk import Refuse
from tests.app.node.effects.journals import view


@pytest.fixture
def test():
    with app.test() as test:
        add_credits.call_sync("ada", 50)
        yield test


def account():
    return account_of.call_sync("ada")


def test_messages_wait_for_a_busy_provider_and_each_costs_one_credit(test, monkeypatch):
    call_provider, asked = agent.call_provider, []

    async def busy_at_first(messages, idempotency_key):
        asked.append((messages[-1], idempotency_key))
        if len(asked) == 1:
            raise agent.TooManyRequests("120")
        async for delta in call_provider(messages, idempotency_key):
            yield delta

    monkeypatch.setattr(agent, "call_provider", busy_at_first)
    for text in "abc":
        send.call_sync("ada", text)
    test.advance(seconds=119)
    test.restart()
    assert len(asked) == 1
    test.advance(seconds=2)
    assert [text for text, _ in asked] == ["user: a", "user: a", "user: b", "user: c"]
    assert (len(set(asked)), account().credits, account().last_reply) == (3, 47, "You said c")


def test_tools_run_in_parallel(test, monkeypatch):
    both = asyncio.Barrier(2)

    async def run_tool(call: str) -> str:
        await both.wait()
        return call

    monkeypatch.setattr(agent, "run_tool", run_tool)
    send.call_sync("ada", "search:a search:a")
    assert account().last_reply == "search:a, search:a"


def test_a_late_approval_does_not_approve_the_next_request(test):
    send.call_sync("ada", "email:ben")
    late = account().pending.signal
    test.advance(minutes=61)
    assert account().last_reply == "not approved"
    send.call_sync("ada", "email:cy")
    with pytest.raises(Refuse, match="not_pending"):
        approve.call_sync("ada", late, True)
    assert account().pending.tool_calls == ["email:cy"]


def test_a_conversation_stays_small_outlasts_idle_days_and_starts_again_after_a_stop(test):
    for number in range(12):
        send.call_sync("ada", str(number))
    test.advance(days=2, seconds=1)
    run = view(test, "chat:ada")
    assert (run.number, len(run.input["history"]), len(run.journal)) == (15, agent.HISTORY_MAX, 2)
    stop.call_sync("ada")
    send.call_sync("ada", "again")
    assert (account().last_reply, account().credits) == ("You said again", 37)
