"""What a program was given is noted in its log: a replay sees what the writer of each record was given."""

import asyncio
from collections.abc import Mapping
from pathlib import Path

import msgspec
import pytest

from ropewalk import Applied, Entry, Service, open_engine, open_node


class Buy(msgspec.Struct, frozen=True, tag=True):
    key: str


class PowerCutError(Exception):
    """Leaves a node as a crash would: without a snapshot."""


def apply(bought: Mapping[str, str], entry: Entry[Buy]) -> Applied[str]:
    return Applied("bought", {entry.command.key: entry.settings.decode()})


def shop(settings: bytes) -> Service:
    return Service.keyed("shop", commands=Buy, value=str, apply=apply, settings=settings)


@pytest.mark.parametrize("is_stopped_in_order", [False, True])
def test_each_record_is_applied_with_the_settings_of_the_program_that_wrote_it(
    tmp_path: Path, is_stopped_in_order: bool
) -> None:
    async def run(settings: bytes, key: str) -> list[object]:
        found: list[object] = []
        try:
            async with open_node(shop(settings), open_engine(f"sqlite:{tmp_path}")) as node:
                await node.call(Buy(key))
                found = [(await node.get(each)).value for each in ("first", "second", "third")]
                if not is_stopped_in_order:
                    raise PowerCutError
        except* PowerCutError:
            pass
        return found

    assert asyncio.run(run(b"10 %", "first")) == ["10 %", None, None]
    assert asyncio.run(run(b"20 %", "second")) == ["10 %", "20 %", None]
    assert asyncio.run(run(b"", "third")) == ["10 %", "20 %", ""]
