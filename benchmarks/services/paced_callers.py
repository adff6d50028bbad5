"""Callers that add to customers over HTTP at a fixed total rate, without retries, and check every reply."""

import asyncio
import os
from collections import Counter
from collections.abc import Sequence
from random import Random

import msgspec

_CALLERS = 72
_ANSWER_S = 30.0


def customer(number: int) -> str:
    """Return the key of a customer."""
    return f"customer-{number:09}"


class PacedCallers:
    """Single commands with ids to random customers, each of which has a balance of 1 at first.

    The calls go to `ports` in turn, which may change meanwhile. `failures` describes each call that failed.
    """

    def __init__(self, ports: Sequence[int], *, customers: int, per_second: float) -> None:
        self.ports = ports
        self.answered = 0
        self.failures: list[str] = []
        self.longest_s = 0.0
        self._customers = customers
        self._interval_s = _CALLERS / per_second
        self._added: Counter[int] = Counter()
        self._unknown: set[int] = set()
        """The customers for which a call has failed, so that their balance is not known."""

    async def run(self) -> None:
        """Call until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for caller in range(_CALLERS):
                tasks.create_task(self._call_repeatedly(caller))

    async def _call_repeatedly(self, caller: int) -> None:
        now_s, random = asyncio.get_running_loop().time, Random(os.urandom(8))
        due_s = now_s() + self._interval_s * caller / _CALLERS
        connected, writer = 0, None
        try:
            while True:
                await asyncio.sleep(due_s - now_s())
                began_s, port = now_s(), self.ports[caller % len(self.ports)]
                due_s = max(due_s + self._interval_s, began_s - 1)
                # No two callers share a customer, so each reply is predictable.
                number = random.randrange(caller, self._customers, _CALLERS)
                try:
                    async with asyncio.timeout(_ANSWER_S):
                        if writer is None or port != connected:
                            if writer is not None:
                                writer.close()
                            (reader, writer), connected = await asyncio.open_connection("127.0.0.1", port), port
                        balance = await _add(reader, writer, number, key=random.randbytes(16).hex())
                except (OSError, asyncio.IncompleteReadError) as error:
                    self.failures.append(repr(error))
                    self._unknown.add(number)
                    connected = 0
                    continue
                self._added[number] += 1
                if balance != self._added[number] and number not in self._unknown:
                    raise AssertionError(f"{customer(number)} had {balance}, not {self._added[number]}")
                self.answered += 1
                self.longest_s = max(self.longest_s, now_s() - began_s)
        finally:
            if writer is not None:
                writer.close()


async def _add(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int, *, key: str) -> int:
    """Send one command, and return the balance before it. Raises ConnectionError unless the status is 200."""
    body = f'{{"customer":"{customer(number)}"}}'
    writer.write(
        "POST /commands/Add HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\n"
        f'Idempotency-Key: "{key}"\r\nContent-Length: {len(body)}\r\n\r\n{body}'.encode()
    )
    head = await reader.readuntil(b"\r\n\r\n")
    answer = await reader.readexactly(int(head.lower().partition(b"content-length:")[2].split()[0]))
    if not head.startswith(b"HTTP/1.1 200"):
        raise ConnectionError(f"{head.splitlines()[0].decode()}: {answer.decode()}")
    return int(msgspec.json.decode(answer)["reply"])
