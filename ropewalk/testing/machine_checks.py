"""Conformance checks for any state machine, given commands that it accepts.

Checked by: tests/storage/test_conformance.py; tests/testing/canaries/test_conformance.py plants bugs
"""

from collections.abc import Callable, Sequence
from typing import Final

from ropewalk.core.chain import Position
from ropewalk.core.machine import Batch, Machine, Received, Request
from ropewalk.errors import invariant

_BEGIN_NS: Final = 1_700_000_000_000_000_000
"""A realistic start time, in nanoseconds since 1970, since a machine may use a calendar."""


async def check_machine(
    make: Callable[[], Machine],
    batches: Sequence[Sequence[Request]],
    *,
    messages: Callable[[int], Sequence[Received]] = lambda _: (),
) -> None:
    """Check a machine's determinism and snapshots on valid batches.

    `messages` returns the incoming messages for a batch number. Two machines must agree on every outcome and digest.
    One that is saved and loaded between batches must behave like one that was not. A changed state must change the
    digest.
    """
    straight, restarted, again = make(), make(), make()
    digest, parts = straight.digest(), _parts(straight)
    for number, requests in enumerate(batches, start=1):
        received = messages(number)
        batch = Batch(Position(number), _BEGIN_NS + number * 1_000_000_000, requests, received)
        for request in requests:
            straight.vet(request.command)
        outcomes = [machine.apply(batch) for machine in (straight, restarted, again)]
        invariant(outcomes[0] == outcomes[1] == outcomes[2], "equal machines give equal outcomes", batch=number)
        asked = [*received, *requests]
        invariant(len(outcomes[0].replies) == len(asked), "there is a reply to each, messages first", batch=number)
        for machine in (straight, restarted, again):
            machine.check()
        digest_before, parts_before = digest, parts
        digest, parts = straight.digest(), _parts(restarted)
        restarted = make()
        restarted.load(parts)
        invariant(digest == restarted.digest() == again.digest(), "equal machines have equal digests", batch=number)
        invariant(
            digest != digest_before or parts == parts_before, "a changed state has another digest", batch=number
        )


def _parts(machine: Machine) -> dict[str, bytes]:
    return {name: bytes(part) for name, part in machine.save().parts.items()}
