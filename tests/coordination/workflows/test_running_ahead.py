"""A run's end shares the record of its last step, unless another entry comes first."""

import asyncio
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow
from ropewalk.coordination.workflows import messages as m
from ropewalk.coordination.workflows.journal_client import JournalClient
from ropewalk.coordination.workflows.state import State, What
from ropewalk.core.codec import decode_value, encode_value
from ropewalk.core.machine import Batch
from ropewalk.errors import OutcomeUnknown
from ropewalk.http.companions import ask_as, call_companion
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.workflows.test_direct_runs import journal, opened
from tests.coordination.workflows.test_dispatch import STORED
from tests.runtime.replicas.test_replicas import passed
from tests.support.waiting import until

RUN = "add:k"
SIGNAL, OTHER_SIGNAL = m.Answer(RUN, "stop", "stopped"), m.Answer(RUN, "other", 1)
CANCEL, PAUSE = m.Operate(RUN, What.CANCELLED, "ada"), m.Operate(RUN, What.PAUSED, "ada")


def shop():
    app, effects = App("shop"), []

    async def do(name: str) -> str:
        effects.append(name)
        return name

    async def undo(name: str) -> None:
        effects.append(f"undo {name}")

    @app.workflow(reuse="same")
    async def add(flow: Flow) -> list[str]:
        stop = asyncio.create_task(flow.wait("stop", timeout_s=3_600))
        done = [await flow.do(do, name, undo=undo) for name in ("charge", "ship")]
        return [*done, await stop] if stop.done() else done

    return SimpleNamespace(**locals())


def run_with(monkeypatch, overtaking, step, *, loses_reply=False):
    """Run the workflow, with commands just before the note of a step's result. Return its view and effects.

    Also return for each note of its end whether that was conditional, and whether it has counted.
    """
    c, send, results, ends = shop(), JournalClient._send, [], []

    async def main():
        async def overtaken(client, number, notes):
            if is_due := notes[0].what is What.DONE and (results.append(notes[0]) or len(results) == step):
                for command in overtaking:
                    await call_companion(n.journal, command)
            numbers = await send(client, number, notes)
            if is_due and loses_reply:
                raise OutcomeUnknown("Lost.")
            for note, entry_number in zip(notes, numbers, strict=True):
                if note.what is What.COMPLETED:
                    ends.append((bool(note.follows), bool(entry_number)))
            return numbers

        async def view():
            return await ask_as(n.journal, m.GetRun(RUN), m.View)

        async def has_ended():
            return (await view()).summary.state in (State.COMPLETED, State.COMPENSATED)

        monkeypatch.setattr(JournalClient, "_send", overtaken)
        async with opened(c) as n:
            await n.start()
            if PAUSE in overtaking:
                await passed(60)
                assert ((await view()).summary.state, len(c.effects)) == (State.PAUSED, step)
                await call_companion(n.journal, m.Operate(RUN, What.RESUMED, "ada"))
            await until(has_ended, every_s=0.1)
            await passed(1)
            meter = c.app.code.meters.of("workflow", "add")
            assert meter.returned + meter.refused + meter.raised == 1, "A run's end is counted once."
            return await view()

    return run_virtual(main()), c.effects, ends


@pytest.mark.parametrize("loses_reply", [False, True])
def test_the_end_goes_with_the_last_result(monkeypatch, loses_reply):
    view, effects, ends = run_with(monkeypatch, [], 2, loses_reply=loses_reply)
    assert (view.summary.result, effects, ends) == (["charge", "ship"], ["charge", "ship"], [(True, True)])


@pytest.mark.parametrize("overtaking", [[CANCEL], [OTHER_SIGNAL, CANCEL]])
def test_a_cancellation_that_overtakes_the_last_result_undoes_the_run(monkeypatch, overtaking):
    view, effects, ends = run_with(monkeypatch, overtaking, 2)
    assert (view.summary.state, ends) == (State.COMPENSATED, [(True, False)])
    assert effects == ["charge", "ship", "undo ship", "undo charge"]


@pytest.mark.parametrize("overtaking", [[SIGNAL], [SIGNAL, OTHER_SIGNAL], [PAUSE]])
@pytest.mark.parametrize("step", [1, 2])
def test_a_run_that_is_overtaken_is_replayed_and_repeats_no_step(monkeypatch, overtaking, step):
    view, effects, ends = run_with(monkeypatch, overtaking, step)
    assert effects == ["charge", "ship"]
    assert view.summary.result == effects + ["stopped"] * (SIGNAL in overtaking)
    assert ends == ([(True, True)] if step == 1 else [(True, False), (False, True)])


def test_a_cancellation_that_overtakes_an_earlier_result_begins_no_further_step(monkeypatch):
    view, effects, ends = run_with(monkeypatch, [CANCEL], 1)
    assert (view.summary.state, effects, ends) == (State.COMPENSATED, ["charge", "undo charge"], [])


def test_a_leader_of_version_15_gets_no_conditional_end():
    kind = tuple[list[tuple[Batch, object, object, object]], int, object, bytes]
    log, *_ = decode_value((STORED / "version-15.msgpack").read_bytes(), kind)
    runs = journal(15)
    runs.machine.settings = log[0][0].settings
    assert not m.decode_activation(runs.start("r").arguments).may_run_ahead


def sample() -> bytes:
    """Return `stored/version-16.msgpack`: one end that counts, and three that another entry has made outdated."""
    runs = journal(16)
    jobs = {id_: runs.start(id_) for id_ in ("alone", "overtaken", "followed", "lost")}
    runs.say(m.Operate("overtaken", What.CANCELLED, "ada"))
    for id_ in "alone", "overtaken", "followed":
        runs.note(jobs[id_], What.DONE, "charge", value=b"\x01")
    middle, parts = len(runs.log), runs.machine.save().parts
    for id_ in "followed", "lost":
        runs.say(m.Answer(id_, "stop", 1))
    replies = [runs.note(job, What.COMPLETED, follows=(2, "charge")) for job in jobs.values()]
    assert (replies[0], {each.reason for each in replies[1:]}) == (3, {"superseded"})
    assert runs.note(jobs["alone"], What.COMPLETED, follows=(2, "charge")) == 3
    log = [(batch, outcome.replies, outcome.sent, outcome.events) for batch, outcome in runs.log]
    return encode_value((log, middle, parts, runs.machine.digest()))
