"""A stage of logistics: a service with logs of its own, which may subscribe to other stages' events.

    Stage(service, operations=operations_of([…]), hears=("tracks", "shipments"))

A stage that subscribes to others has `ReceivedEvent` among its messages. Its operations are served
at the root of the port and get the handle of its own service. Its events are at `/NAME/events`.

Checked by: tests/systems/logistics/test_stages.py
"""

import asyncio
import os
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, cast

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ropewalk import Applied, Service
from ropewalk.core import Machine
from ropewalk.errors import Rejected
from ropewalk.events import Subscription, following
from ropewalk.http import with_feed
from ropewalk.runtime import Companion, Operation, ServiceHandle, extend
from ropewalk.storage import EventsKept

Runs = Callable[[ServiceHandle], Coroutine[object, object, None]]
"""A stage's background task, which is given the handle of its service."""

NOBODY: Final[Mapping[str, str]] = {}

EVENTS_KEPT: Final = EventsKept(for_s=7 * 24 * 3_600, bytes_max=16 * 10**9)
"""The default event retention: a week, enough to outlast a weekend, and 16 GB (4,000 files)."""


class Stage(msgspec.Struct, frozen=True):
    """A service with its HTTP operations, and the names of the stages that it subscribes to (`hears`).

    `runs` is a background task that lasts as long as the stage. Before a stage with `hears_in_order` receives an
    event, it receives everything that the stages listed earlier have published by then, unless they are unreachable.
    With `waits_for_earlier` too, it waits until they are back.
    """

    service: Service
    operations: Sequence[Operation] = ()
    hears: Sequence[str] = ()
    runs: Runs | None = None
    hears_in_order: bool = False
    waits_for_earlier: bool = False


def with_fixed_partitions(service: Service) -> Service:
    """Mark a keyed service as one that `ropewalk split` does not divide."""
    machine = cast("Callable[..., Machine]", service.machine)
    return msgspec.structs.replace(service, machine=partial(machine, has_fixed_partitions=True))


class _Nothing(msgspec.Struct, frozen=True, tag=True):
    """A placeholder command: the service that joins the stages has no state."""


_ALONE: Final = msgspec.structs.replace(
    Service.keyed("logistics", commands=_Nothing, value=None, apply=lambda _, __: Applied(None)), types=None
)


def joined(
    stages: Iterable[Stage],
    *,
    elsewhere: Mapping[str, str] = NOBODY,
    events_kept: EventsKept = EVENTS_KEPT,
    accept_missed: bool = False,
) -> Service:
    """Return one service that runs the stages as its companions, and serves their requests.

    `elsewhere` maps stages that run on other nodes to their URLs. `events_kept` is how long stages retain their
    events for stopped subscribers. With `accept_missed`, a stage skips events that are no longer retained.

    Raises Rejected if a stage subscribes to one that is neither local nor in `elsewhere`.
    """
    system = _ALONE
    here = {each.service.name: each for each in stages}
    for name, stage in here.items():
        if unknown := [each for each in stage.hears if each not in here and each not in elsewhere]:
            raise Rejected(
                f"{name} hears {unknown[0]}, which does not run here. Say where it runs: {unknown[0]}=URL."
            )
        service = msgspec.structs.replace(stage.service, events_kept=events_kept)
        system = extend(
            system,
            companions=[Companion(service, _Running(stage, elsewhere, accept_missed))],
            operations=[_asked_of(name, each) for each in stage.operations],
        )
        system = with_feed(system, name, below=f"/{name}")
    return system


class _Running(msgspec.Struct, frozen=True):
    """The runner of a stage's subscriptions and background task, for as long as the node runs."""

    stage: Stage
    elsewhere: Mapping[str, str]
    accept_missed: bool

    @property
    def hears(self) -> Sequence[str]:
        """The names of the stages that it subscribes to."""
        return self.stage.hears

    async def __call__(self, node: ServiceHandle, own: ServiceHandle) -> None:
        waits = self.stage.waits_for_earlier
        async with AsyncExitStack() as stack:
            earlier: list[Subscription] = []
            for name in self.stage.hears:
                local = node.companions.get(name)
                hearing = following(
                    own,
                    name,
                    at=local or f"{self.elsewhere[name].rstrip('/')}/{name}",
                    # The other stages belong to the same system.
                    api_key=None if local else os.environ.get("ROPEWALK_API_KEY") or None,
                    client_cert=None if local else os.environ.get("ROPEWALK_CLIENT_CERT") or None,
                    causes=[*earlier] if waits else (),
                    first=partial(_catch_up, () if waits else [*earlier]),
                    accept_missed=self.accept_missed,
                    check=partial(_check_partitions, own, name),
                )
                heard = await stack.enter_async_context(hearing)
                if self.stage.hears_in_order:
                    earlier.append(heard)
            await (asyncio.Event().wait() if self.stage.runs is None else self.stage.runs(own))


async def _catch_up(subscriptions: Sequence[Subscription]) -> None:
    for subscription in subscriptions:
        for number in range(subscription.receivers):
            await subscription.caught_up(by=number)


def _check_partitions(own: ServiceHandle, name: str, count: int) -> None:
    """Raise Rejected unless a subscriber of `tracks` has a number of partitions that divides the publisher's.

    Only then are all devices of an event in one of its partitions. Other stages' events are about one thing each.
    """
    if name == "tracks" and count % len(own.partitions):
        raise Rejected(
            f"{own.name} has {len(own.partitions)} partitions, but {name} has {count}. Use the same number."
        )


def _asked_of(name: str, operation: Operation) -> Operation:
    """Wrap a stage's operation for the joining service, which routes the request to that stage."""

    async def handle(service: ServiceHandle, http: Request) -> Response:
        return await operation.handler(service.companions[name], http)

    return msgspec.structs.replace(operation, handler=handle)
