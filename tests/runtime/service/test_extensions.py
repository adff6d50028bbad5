"""Features attach to a service by keys, and the fields of earlier releases are the same values."""

from typing import Any

import msgspec
import pytest

from ropewalk import Service
from ropewalk.coordination.sagas.service import SAGAS
from ropewalk.errors import Rejected
from ropewalk.http.application import METRICS
from ropewalk.runtime import Companion, ExtensionKey, extend
from ropewalk.runtime.service.extensions import PLAN
from tests.runtime.counter import Command, apply

PLAIN = Service.keyed("counters", commands=Command, value=int, apply=apply)
QUOTA = ExtensionKey("tests.quota", default=0)
COLOR = ExtensionKey("tests.color", default="")


def test_extending_keeps_earlier_values_and_leaves_the_original_unchanged() -> None:
    service = extend(msgspec.structs.replace(extend(PLAIN, QUOTA.to(5)), partitions=2), COLOR.to("red"))
    assert (QUOTA.of(service), COLOR.of(service)) == (5, "red")
    assert (QUOTA.of(PLAIN), COLOR.of(PLAIN)) == (0, "")


def test_operations_and_companions_follow_the_services_own() -> None:
    first, second = (Companion(msgspec.structs.replace(PLAIN, name=name)) for name in ("first", "second"))
    other = msgspec.structs.replace(METRICS, path="/other")
    service = extend(extend(PLAIN, operations=[METRICS], companions=[first]), operations=[other], companions=[second])
    assert list(service.operations) == [METRICS, other]
    assert [each.name for each in service.together()] == ["counters", "first", "second"]


@pytest.mark.parametrize(("field", "key"), [("sagas", SAGAS), ("plan", PLAN)])
def test_a_field_and_its_key_are_one_value(field: str, key: ExtensionKey[Any]) -> None:
    extended = extend(PLAIN, key.to(min))
    assert getattr(extended, field) is min
    assert key.of(msgspec.structs.replace(extended, **{field: max})) is max


def test_a_key_without_a_value_is_rejected() -> None:
    with pytest.raises(Rejected, match=r"KEY\.to\(value\)"):
        extend(PLAIN, QUOTA)  # type: ignore[arg-type]
