"""The interface through which a simulation takes the place of an app's jobs and function steps, which do I/O.

Checked by: tests/app/proving/test_prove_workflows.py
"""

from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from ropewalk.app.callables.calls.results import ResultCodec
from ropewalk.app.database.rows.arguments.codecs import Codec
from ropewalk.coordination.jobs.messages import FinalFailure, Stamped

if TYPE_CHECKING:
    from ropewalk.coordination.workflows.replay import Replay

T = TypeVar("T")


class SimulatedFailure(Exception):
    """An attempt's failure that a simulation has injected. It is no mistake of the app's."""


class LastSimulatedFailure(SimulatedFailure, FinalFailure):
    """A failure that stands for the rest of the default hours of tries, for which a story is too short."""


class StandIns(Protocol):
    """While `Registry.stand_ins` is set, no job, function step or hook of that app is called."""

    def run(self, attempt: Coroutine[Any, Any, T]) -> T:
        """Run a job's attempt, or a workflow's activation, in virtual time."""
        ...

    async def result_of(self, name: str, results: ResultCodec, function: object = None) -> Stamped:
        """Return a result for the `function` of `this_step()`, or raise Refuse or SimulatedFailure."""
        ...

    def note_run(self, id_: str, workflow: str, replay: Replay) -> None:
        """Take note of a run's newest replay."""
        ...

    def note_wait(self, id_: str, name: str, codec: Codec) -> None:
        """Take note of the type of an answer that a run waits for."""
        ...
