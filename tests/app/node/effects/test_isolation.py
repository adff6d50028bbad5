"""A value that can't be stored stops its own run, and no other."""

import asyncio
from http import HTTPStatus

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.coordination.jobs.limits import VALUE_BYTES_MAX
from ropewalk.coordination.workflows import client
from ropewalk.coordination.workflows.journal_client import JournalClient
from ropewalk.coordination.workflows.journal_writer import JournalWriter
from ropewalk.coordination.workflows.messages import Note
from ropewalk.coordination.workflows.state import State, What
from ropewalk.http.problems import Problem, bad_request
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.effects.journals import virtual_node


def stuck_beside_another_run(place):
    """Return why a faulty run is stuck. Another run's step is in progress meanwhile, and must be called once."""
    app, calls = App("desk"), []
    translated = asyncio.Event()

    async def translate() -> None:
        calls.append("translate")
        await translated.wait()

    async def show(text: str) -> None:
        pass

    @app.command(internal=True)
    def save(text: str) -> None:
        pass

    @app.workflow
    async def bystander(flow: Flow) -> None:
        await flow.do(translate)

    @app.workflow
    async def faulty(flow: Flow) -> None:
        await flow.sleep(1)
        text = "x" * 2 * VALUE_BYTES_MAX
        await flow.do(save if place == "step" else show, text, undo=save if place == "undo" else None)
        raise Refuse("over")

    async def main():
        async with virtual_node(app) as node:
            other, run = await bystander.start(), await faulty.start()
            summary = await client.wait_workflow(node, run.id, deadline_s=300)
            translated.set()
            await other.result()
            return summary

    summary = run_virtual(main())
    assert (summary.state, calls) == (State.STUCK, ["translate"])
    return summary.stuck


@pytest.mark.parametrize("place", ["step", "undo"])
def test_large_arguments_of_an_internal_command_stop_only_their_run(place):
    assert f"bytes, over the limit of {VALUE_BYTES_MAX}" in stuck_beside_another_run(place)


@pytest.mark.parametrize(
    ("kinds", "reason"),
    [
        ([What.DONE], "rejected the entry 'done' of show: Malformed."),
        ([What.COMPENSATING], "rejected the entry 'compensating' of the run"),
        (list(What), "workers in a row failed on this run"),
    ],
)
def test_a_rejected_entry_stops_only_its_run(monkeypatch, kinds, reason):
    send = JournalClient._send

    async def rejecting(self, number, notes):
        if any(note.id.startswith("faulty") and note.what in kinds for note in notes):
            raise bad_request("Malformed.")
        return await send(self, number, notes)

    monkeypatch.setattr(JournalClient, "_send", rejecting)
    assert reason in stuck_beside_another_run("entry")


def write_batch(error):
    """Write nine notes together, of which the fifth gets an error, and return their outcomes."""
    outcomes = []

    async def send(notes):
        if any(note.term == 5 for note in notes):
            raise error
        return [note.term for note in notes]

    async def main():
        writer = JournalWriter(send)
        for number in range(1, 10):
            writer.add(Note("run", number, What.DONE), outcomes.append, outcomes.append)
        await writer._write_all()

    run_virtual(main())
    return outcomes


def test_the_other_notes_of_a_batch_are_written_in_order():
    error = bad_request("Malformed.")
    assert write_batch(error) == [1, 2, 3, 4, error, 6, 7, 8, 9]


def test_a_refused_worker_blames_no_run():
    with pytest.raises(Problem, match="Expired"):
        write_batch(Problem(HTTPStatus.UNAUTHORIZED, "unauthenticated", "Expired."))
