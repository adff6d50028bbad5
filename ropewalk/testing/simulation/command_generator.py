"""Generation of test commands for a user's service, from its types or by its author's function.

It also starts, compensates, retries and answers the service's sagas, and requests transactions. Some commands are
sent twice: with the same request id, or with a new one, as by a caller who lost the first.

Promise:    the same seed gives the same commands.
Checked by: tests/testing/simulation/test_user_service.py
"""

from collections.abc import Callable
from random import Random
from typing import Any, Final, cast

import msgspec

from ropewalk.coordination.sagas.definition import Saga
from ropewalk.coordination.sagas.messages import Answer, Compensate, Retry, Start
from ropewalk.coordination.sagas.messages import Command as SagaCommand
from ropewalk.coordination.transactions.strong_reads import coordinates
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Machine, Request
from ropewalk.errors import Rejected
from ropewalk.http.typed_routes import members
from ropewalk.runtime.determinism.purity import repr_of
from ropewalk.runtime.service.handles import Types
from ropewalk.runtime.service.service import Companion, Service
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.testing.simulation.instrumentation import told
from ropewalk.testing.simulation.subscribers import Hears
from ropewalk.testing.simulation.value_generator import make

CommandOf = Callable[[Random], object]
"""A function that draws a random command for a service or one of its companions."""

_SAME_REQUEST: Final = 0.05
_SAME_COMMAND: Final = 0.15
_WAITS: Final = 0.1
_STARTS: Final = 0.7
"""Probabilities: of a retried request, a repeated command, a wait, and a saga command being a start."""

_TRIES_MAX: Final = 100


class Ask(msgspec.Struct, frozen=True):
    """A generated request for the partition `log`. If `waits`, time then skips to the next timer."""

    log: str
    key: str
    request: Request
    waits: bool


class CannotGenerateCommand(Rejected):
    """No command can be generated, or the service accepts none of them."""


def services_of(service: Service) -> list[Service]:
    """Return the service with the sagas, subscribers and message-only companions that run with it."""
    beside = [
        each.service
        for each in service.followers
        if each.follow is Companion(each.service).follow or isinstance(each.follow, Hears) or runs_sagas(each.service)
    ]
    return [service, *(nested for each in beside for nested in services_of(each))]


def runs_sagas(service: Service) -> bool:
    """Return True if this is the saga service that `with_sagas` adds."""
    return service.types is not None and service.types.commands == SagaCommand


class CommandGenerator:
    """A generator of random requests. Raises CannotGenerateCommand if the service has no types."""

    def __init__(self, service: Service, command_of: CommandOf | None = None) -> None:
        if service.types is None:
            raise CannotGenerateCommand(
                f"{service.name} reads its commands from its own bytes. Test it with a workload "
                "(`ropewalk.testing.workload`)."
            )
        self._sagas = service.sagas
        self._command_of = command_of
        self._services = [each for each in services_of(service) if each.types is not None]
        self._machines = {each.name: each.machine(MemorySegmentStore(), each.places[0]) for each in self._services}

    def draw(self, random: Random, count: int) -> list[Ask]:
        """Generate `count` requests, including some retries and duplicates."""
        asks: list[Ask] = []
        while len(asks) < count:
            waits, kind = random.random() < _WAITS, random.random()
            if asks and kind < _SAME_REQUEST + _SAME_COMMAND:
                before = random.choice(asks)
                id_ = before.request.id if kind < _SAME_REQUEST else random.randbytes(16)
                asks.append(Ask(before.log, before.key, Request(id_, before.request.command), waits))
            else:
                asks.append(self._new(random, number=len(asks), waits=waits))
        return asks

    def _new(self, random: Random, *, number: int, waits: bool) -> Ask:
        """Generate a new request that the service accepts."""
        refusal = ""
        for _ in range(_TRIES_MAX):
            service, command = self._chosen(random) if self._command_of else self._made(random, number)
            machine: Machine = self._machines[service.name]
            encoded = encode_value(command)
            try:
                machine.vet(encoded)
            except Rejected as error:
                refusal = str(error)
                continue
            key = _key(service, command)
            return Ask(service.log_of(key), key, Request(random.randbytes(16), encoded), waits)
        raise CannotGenerateCommand(
            f"The service refused all generated commands ({refusal}). Name a function with --commands."
        )

    def _chosen(self, random: Random) -> tuple[Service, object]:
        """Draw a command from the author's function. Return its service and the command."""
        try:
            command = cast(CommandOf, self._command_of)(random)
        except Exception as error:
            # Whatever it raises: its author is told.
            raise CannotGenerateCommand(f"The function for commands raised {told(error)}.") from error
        for service in self._services:
            if isinstance(command, tuple(kind for _, kind in members(_types(service).commands))):
                return service, command
        names = ", ".join(name for each in self._services for name, _ in members(_types(each).commands))
        raise CannotGenerateCommand(
            f"The function for commands returned {repr_of(command)}. The commands are {names}."
        )

    def _made(self, random: Random, number: int) -> tuple[Service, object]:
        service = random.choice([each for each in self._services if self._sagas or not runs_sagas(each)])
        if runs_sagas(service):
            return service, self._of_saga(random, number)
        for _ in range(_TRIES_MAX):
            _, kind = random.choice(list(members(_types(service).commands)))
            try:
                command = make(kind, random)
            except (TypeError, ValueError) as error:
                # Its own `__post_init__` says more than its types.
                refusal = told(error)
                continue
            if coordinates(service):
                # The id of a transaction is new, or a repeat of the same, which other draws make.
                command = msgspec.structs.replace(command, id=f"t{number}")
            return service, command
        raise CannotGenerateCommand(f"Can't generate a {kind.__name__} ({refusal}). Name a function with --commands.")

    def _of_saga(self, random: Random, number: int) -> SagaCommand:
        saga, chance = random.choice(list(self._sagas)), random.random()
        if chance < _STARTS:
            given = msgspec.to_builtins(make(saga.input, random))
            if isinstance(given, dict) and isinstance(given.get("id"), str):
                # Steps tell by it for which saga they do something.
                given["id"] = f"s{number}"
            return Start(f"s{number}", saga.name, given)
        id_ = f"s{random.randrange(number + 1)}"
        if chance < _STARTS + 0.05:
            return Compensate(id_, "an operator", "a customer called")
        if chance < _STARTS + 0.1:
            return Retry(id_, "an operator")
        return _answer(id_, saga, random)


def _answer(id_: str, saga: Saga, random: Random) -> Answer:
    """Return an external worker's reply to a saga step, usually reporting success."""
    step = random.choice(saga.steps)
    says = [each for each in (step.done, step.done, step.undone, "no") if not callable(each)]
    return Answer(id_, step.name, random.choice(says), who="a worker")


def _types(service: Service) -> Types:
    return cast(Types, service.types)


def _key(service: Service, command: Any) -> str:
    """Return a command's key. Raises CannotGenerateCommand if the service's `key` function fails."""
    try:
        key = service.key(command)
    except Exception as error:
        raise CannotGenerateCommand(
            f"`key` of {service.name} failed for {repr_of(command)}: {told(error)}"
        ) from error
    if not isinstance(key, str):
        raise CannotGenerateCommand(
            f"`key` of {service.name} returned {key!r} for {repr_of(command)}, which is not a string."
        )
    return key
