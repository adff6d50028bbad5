"""A start is refused if a stored field is gone while another one is read as its default."""

import asyncio
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ropewalk import Applied, Service, open_engine, open_node
from ropewalk.core.keyed_state.renamed_fields import Renamed, renamed_in
from ropewalk.errors import Rejected
from tests.runtime.tally import Count


class Old(msgspec.Struct, frozen=True):
    balance: int = 0


class New(msgspec.Struct, frozen=True, omit_defaults=True):
    credits: int = 0


class Mapped(msgspec.Struct, frozen=True):
    credits: int = msgspec.field(default=0, name="balance")


class Added(Old, frozen=True):
    note: str = ""


class Replaced(New, frozen=True):
    removed_fields = ("balance",)


class Removed(msgspec.Struct, frozen=True):
    pass


@dataclass
class Plain:
    credits: int = 0


class Row(msgspec.Struct, array_like=True, tag=True):
    inner: New


@pytest.mark.parametrize("on_disk", [False, True])
@pytest.mark.parametrize(
    ("changed", "refuses"), [(New, True), (Replaced, False), (Mapped, False), (Added, False), (Removed, False)]
)
def test_a_start_refuses_a_renamed_field_and_no_other_change(
    changed: type, refuses: bool, on_disk: bool, tmp_path: Path
) -> None:
    def accounts(value: type) -> Service:
        return Service.keyed(
            "s", commands=Count, value=value, apply=lambda *_: Applied("ok", {"ada": Old(100)}), on_disk=on_disk
        )

    async def main() -> None:
        async with open_node(accounts(Old), open_engine(f"sqlite:{tmp_path}")) as node:
            await node.call(Count("ada"))
        for _ in range(2):
            with pytest.raises(Rejected, match=r"`balance`.*`credits`") if refuses else nullcontext():
                async with open_node(accounts(changed), open_engine(f"sqlite:{tmp_path}")):
                    pass
        async with open_node(accounts(Mapped), open_engine(f"sqlite:{tmp_path}")) as node:
            assert (await node.get("ada")).value == Mapped(100)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("stored", "kind", "name"),
    [
        ({"a": [{"balance": 1}]}, dict[str, list[New]], "New"),
        ([{"balance": 1}], frozenset[New], "New"),
        (["Row", {"balance": 1}], Row, "New"),
        ({"balance": 1}, Plain, "Plain"),
    ],
)
def test_a_renamed_field_is_found_at_any_depth(stored: object, kind: Any, name: str) -> None:
    assert list(renamed_in(stored, msgspec.convert(stored, kind))) == [Renamed(name, ("balance",), ("credits",))]
