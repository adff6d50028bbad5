"""Clinical simulations: the multi-site guarantees hold for FHIR records, and each audit trail is intact.

Checked by: tests/systems/clinical/workloads/test_simulation.py
"""

from http import HTTPStatus
from typing import Any, Final

from ropewalk import AtLeast
from ropewalk.core import NO_ID, Request, VectorClock, decode_value, encode_message, encode_value
from ropewalk.errors import Unseen, invariant
from ropewalk.replication.sites import ASK_KNOWN
from ropewalk.runtime import Node
from ropewalk.storage import seal_of
from ropewalk.systems.clinical.machine.audit_trail import Trail, asking_trail
from ropewalk.systems.clinical.machine.messages import ABSENT, Answer, Asked, Command, Look, Refusal
from ropewalk.systems.clinical.machine.messages import Write as WriteRecords
from ropewalk.systems.clinical.machine.versions import Versions, merged, version_id
from ropewalk.systems.clinical.service import records
from ropewalk.systems.clinical.site.resources import change_of, resource_in
from ropewalk.testing import KEYS, PATIENCE_S, Passed, SiteProtocol, State, Violation, Write, run_sites

_LINES: Final = 1_000_000
_NOBODY: Final = Asked("", "TREAT", "history-instance")


def run_clinical(seed: int) -> Passed | Violation:
    """Run and check the simulation for a seed, with three or five sites."""
    return run_sites(seed, spoken=Records())


class Records(SiteProtocol):
    """The multi-site workload on clinical records. Its numbers are stored as the codes of records."""

    def __init__(self) -> None:
        self.service = records()
        self.merge = merged

    async def read(self, node: Node, key: str, *, token: VectorClock) -> tuple[set[int], str, VectorClock]:
        """Return the workload numbers in all versions of a record, with their version id and a token."""
        await node.partitions[0].read(ASK_KNOWN, level=AtLeast(token), deadline_s=PATIENCE_S)
        found, token = await _told(node, Look(_NOBODY, (_key(key),)))
        [versions] = found.found
        return {*_numbers(versions)}, version_id(versions) if versions else ABSENT, token

    async def write(self, node: Node, write: Write, *, seen: str) -> VectorClock:
        """Write a workload number as a record, replacing the versions in `seen`."""
        resource = {"resourceType": "Basic", "code": {"text": str(write.number)}}
        _, token = await _told(node, WriteRecords(_NOBODY, (change_of(resource, write.key, seen=seen),)))
        return token

    async def look(self, node: Node) -> State:
        """Return the workload numbers in all records at one moment. Raises Bug on a broken audit trail."""

        def look(answer: Any, _: int) -> tuple[list[Versions | None], Trail]:
            found = [decode_value(answer(encode_value(_key(key))), Versions | None) for key in KEYS]
            return found, decode_value(answer(asking_trail(0, _LINES)), Trail)

        found, trail = await node.partitions[0].read_snapshot(look)
        is_whole = len(trail.lines) == trail.count and seal_of(trail.lines) == trail.seal
        invariant(is_whole, "the trail has every event, as it was written", count=trail.count)
        return {
            key: [(each,) for each in _numbers(versions or ())] for key, versions in zip(KEYS, found, strict=True)
        }


def _key(key: str) -> str:
    return f"Basic/{key}"


def _numbers(versions: Versions) -> list[int]:
    return [int(resource_in((each,))["code"]["text"]) for each in versions]


async def _told(node: Node, command: Command) -> tuple[Any, VectorClock]:
    """Submit a command, and return its reply and token. Raises Unseen on a version conflict."""
    partition = node.partitions[0]
    answers = await partition.submit([Request(NO_ID, encode_message(command))], deadline_s=PATIENCE_S)
    answer = decode_value(answers.replies[0] or b"", Answer)
    if isinstance(answer, Refusal):
        invariant(
            answer.status in (HTTPStatus.CONFLICT, HTTPStatus.PRECONDITION_FAILED), "only conflicts are refused"
        )
        raise Unseen(answer.detail, key=answer.key)
    return answer, partition.token(answers.position)
