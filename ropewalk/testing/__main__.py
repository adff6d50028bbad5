"""`python -m ropewalk.testing MODULE:FUNCTION`: run all conformance checks against your own engine.

The function takes a number and opens the engine with that number: a new one the first time, and the same one on later
calls, as a restarted process would. A child process calls it too, and is killed.

Checked by: tests/storage/test_conformance.py
"""

import asyncio
import sys
import traceback
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from ropewalk.host.code_references import reference_mistake
from ropewalk.testing.conformance.crashes import check_crashes, factory
from ropewalk.testing.conformance.ports import ENGINE_CHECKS

_KILLS: Final = 5
_CRASHES: Final = "what_was_durable_survives_kill_9_of_its_process"


def main(arguments: Sequence[str]) -> int:
    """Run every check and print a line for each. Return 1 if any fails."""
    if len(arguments) != 1 or arguments[0].startswith("-"):
        sys.stderr.write("usage: python -m ropewalk.testing MODULE:FUNCTION\n")
        return 2
    [place] = arguments
    if mistake := reference_mistake(place, "MODULE:FUNCTION"):
        sys.stderr.write(f"{mistake}\n")
        return 2
    open_numbered = factory(place)
    broken = 0
    for number, check in enumerate(ENGINE_CHECKS):
        broken += _is_broken(check.__name__, partial(check, partial(open_numbered, number)))
    broken += _is_broken(_CRASHES, partial(_killed, place, number=len(ENGINE_CHECKS)))
    return 1 if broken else 0


async def _killed(place: str, *, number: int) -> None:
    await asyncio.to_thread(
        check_crashes, place, number=number, kills=_KILLS, random=Random(number), folder=Path.cwd()
    )


def _is_broken(claim: str, check: Callable[[], Awaitable[None]]) -> bool:
    """Run one check, print its result, and return True if it failed. An exception fails only this check."""

    async def run() -> BaseException | None:
        [error] = await asyncio.gather(check(), return_exceptions=True)
        return error

    error = asyncio.run(run())
    claim = claim.replace("_", " ")
    if error is None:
        sys.stdout.write(f"holds   {claim}\n")
        return False
    told = "".join(traceback.format_exception(error)).rstrip()
    sys.stdout.write(f"BROKEN  {claim}\n{told}\n")
    return True


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
