"""A command that reads the system's clock runs on the leader, and one that reads `app.now()` needn't."""

import time
from dataclasses import dataclass, field
from datetime import UTC, datetime
from time import time_ns

import msgspec
import pytest
from pydantic import BaseModel, Field

from ropewalk import App
from ropewalk.app.node.optimistic.system_clock import reads_system_clock

shop = App("shop")


@dataclass
class Plain:
    id: int
    time: datetime | None = None


@dataclass
class Stamped:
    id: int
    at: datetime = field(default_factory=datetime.now)


class Model(BaseModel):
    id: int
    at: datetime = Field(default_factory=lambda: datetime.now(UTC))


class Record(msgspec.Struct):
    id: int
    at: float = msgspec.field(default_factory=time.time)


class Touched(BaseModel):
    id: int
    at: int = 0

    def model_post_init(self, _):
        self.at = time_ns()


class Receipt:
    @property
    def _issued_ns(self):
        return time_ns()


plain, touched = shop.table(Plain), shop.table(Touched, derived=["at"])


@shop.command
def inner() -> None:
    plain.put(Plain(1, datetime.now(UTC)))


@pytest.mark.parametrize(
    "function",
    [
        lambda: [datetime.now(UTC) for _ in range(2)],
        lambda: time.time() + 1,
        lambda: time_ns() + 1,
        lambda: [inner()],
        lambda: Stamped(1),
        lambda: Model(id=1),
        lambda: Record(1),
        lambda: touched[1],
        lambda: Receipt()._issued_ns,
        lambda least, time=time: max(least, time.time()),
    ],
    ids=range(10),
)
def test_a_clock_is_found_in_helpers_commands_defaults_and_hooks(function):
    assert reads_system_clock(function)


def test_the_app_s_clock_and_a_field_named_time_are_not_the_system_s():
    assert not reads_system_clock(lambda: plain.put(Plain(1, shop.now())).time.strftime("%Y"))
