"""The backend of an AI assistant, with credits, parallel tools and approval. Its provider is a mock.

Each user has one conversation, which is a workflow that never ends. Each turn is a run of its own.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Annotated

from msgspec import Meta

from ropewalk import App, Flow, Refuse, RetryAfter, this_step

app = App("assistant")

HISTORY_MAX = 20
NEEDS_APPROVAL = {"email"}


@dataclass
class Approval:
    signal: str
    tool_calls: list[str]


@dataclass
class Account:
    user: str
    credits: int = 0
    turns: int = 0
    last_reply: str = ""
    pending: Approval | None = None


@dataclass
class Delta:
    """A piece of the model's answer: some text, or a call of a tool."""

    text: str = ""
    tool_call: str = ""


accounts = app.table(Account, key="user")


class TooManyRequests(Exception):
    """The provider's status 429. Its argument is the header `Retry-After`."""


async def call_provider(messages: list[str], idempotency_key: str) -> AsyncIterator[Delta]:  # noqa: ARG001
    """Stand in for a language model. It calls a tool for each word such as `search:rope`, and repeats the results."""
    role, _, text = messages[-1].partition(": ")
    if role == "user" and (tool_calls := [word for word in text.split() if ":" in word]):
        for call in tool_calls:
            yield Delta(tool_call=call)
    else:
        for word in re.findall(r"\s*\S+", text if role == "tools" else f"You said {text}"):
            yield Delta(word)


@app.job(per="user", total_rate="30000/m", total_at_once=50, needs="operate")
async def complete(user: str, messages: list[str]) -> AsyncIterator[Delta]:  # noqa: ARG001
    """Stream the model's answer. All users share the provider's limits, and take turns."""
    try:
        async for delta in call_provider(messages, idempotency_key=this_step().key):
            yield delta
    except TooManyRequests as error:
        raise RetryAfter(error.args[0]) from error


async def run_tool(call: str) -> str:
    """Stand in for a tool. A real one passes `this_step().key` to whatever it changes."""
    return f"{call} is done"


@app.command(internal=True)
def spend(user: str) -> int:
    """Take a credit, and return the number of the turn."""
    account = accounts[user]
    if account.credits == 0:
        raise Refuse("no_credits")
    account.credits -= 1
    account.turns += 1
    return account.turns


@app.command(internal=True)
def refund(user: str) -> None:
    accounts[user].credits += 1
    accounts[user].pending = None


@app.command(internal=True)
def set_pending(user: str, approval: Approval | None) -> None:
    accounts[user].pending = approval


@app.command(internal=True)
def post_reply(user: str, text: str) -> None:
    accounts[user].last_reply = text


@app.workflow(queued=["message"], reuse="new", needs="operate")
async def chat(flow: Flow, user: str, history: list[str]) -> None:
    """Take one turn. Cancelling it refunds only that turn, since earlier runs are never undone."""
    text = await flow.wait("message", timeout_s=timedelta(days=1), type=str)
    if text is None:
        # An idle conversation gets new code too.
        flow.continue_as_new(user, history)
    try:
        turn = await flow.do(spend, user, undo=refund)
    except Refuse:
        await flow.do(post_reply, user, "You have no credits left.")
        flow.continue_as_new(user, history)
    history = [*history, f"user: {text}"]
    deltas = await flow.do(complete, user, history)
    while calls := [each.tool_call for each in deltas if each.tool_call]:
        results = await use_tools(flow, user, calls, f"{turn}.{len(history)}")
        history.append(f"tools: {', '.join(results)}")
        deltas = await flow.do(complete, user, history)
    reply = "".join(each.text for each in deltas)
    await flow.do(post_reply, user, reply)
    flow.continue_as_new(user, [*history, f"assistant: {reply}"][-HISTORY_MAX:])


async def use_tools(flow: Flow, user: str, calls: list[str], round_id: str) -> list[str]:
    """Run tools in parallel, once the user has approved the risky ones."""
    if risky := [call for call in calls if call.partition(":")[0] in NEEDS_APPROVAL]:
        signal = f"approve-{round_id}"
        await flow.do(set_pending, user, Approval(signal, risky))
        is_approved = await flow.wait(signal, timeout_s=timedelta(hours=1), type=bool)
        await flow.do(set_pending, user, None)
        if not is_approved:
            return ["not approved"]
    steps = [flow.do(run_tool, call, key=f"{round_id}.{number}") for number, call in enumerate(calls)]
    return await asyncio.gather(*steps)


@app.command(needs="operate")
def add_credits(user: str, count: Annotated[int, Meta(gt=0)]) -> None:
    (accounts.get(user) or accounts.add(Account(user))).credits += count


@app.command(owner={"user": "user"})
def send(user: str, text: Annotated[str, Meta(max_length=2_000)]) -> str:
    """Queue a message, and return the id of the conversation's run. The first one starts it."""
    if user not in accounts:
        raise Refuse("no_account")
    run_id = chat.using(key=user).enqueue(user, [])
    chat.answer(user, "message", text)
    return run_id


@app.command(owner={"user": "user"})
def approve(user: str, signal: str, is_approved: bool) -> None:
    """Decide on the account's `pending` tool calls, which `signal` names."""
    pending = accounts[user].pending
    if pending is None or pending.signal != signal:
        raise Refuse("not_pending")
    chat.answer(user, signal, is_approved)
    accounts[user].pending = None


@app.command(owner={"user": "user"})
def stop(user: str) -> None:
    chat.cancel(user)


@app.query(owner={"user": "user"})
def account_of(user: str) -> Account:
    return accounts[user]
