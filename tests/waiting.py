"""Leaves the processor to others between two looks at what a server, a timer or another process changes.

A loop that looks again at once takes a whole core from what it waits for, and from tests that run at the same time.
"""

import asyncio
import time
from random import random

PAUSE_S = 0.005


async def pause() -> None:
    """Wait a moment in a coroutine."""
    await asyncio.sleep(PAUSE_S)


async def pause_up_to(seconds: float) -> None:
    """Wait for a random time between two calls of a load. Nothing may depend on how long it is."""
    await asyncio.sleep(random() * seconds)


def pause_thread() -> None:
    """Wait a moment where nothing is asynchronous."""
    time.sleep(PAUSE_S)
