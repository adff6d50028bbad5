"""A replay that sends other messages or sets other timers is noticed, and one with a new field is no difference."""

import msgspec
import pytest

from ropewalk import Applied, Service
from ropewalk.core import At, PartitionId, Send
from ropewalk.core.codec import encode_value
from ropewalk.core.keyed_state.effect_digest import EffectDigest, are_same_effects
from ropewalk.core.machine import Failure, Message
from ropewalk.core.mailbox import Result
from ropewalk.errors import NotDeterministic
from tests.runtime.determinism.test_replays import Come, buying, looking, serve

FAR_NS = 2**62


def bring(*fields, **options):
    return msgspec.defstruct("Bring", [("cents", int), *fields], tag=True, **{"frozen": True, **options})


def purses(effects, message):
    def apply(_, entry):
        return Applied("sent", {"ada": "paid"}, effects(message) if isinstance(entry.command, Come) else ())

    return Service.keyed("purses", commands=Come, messages=message, value=str, reply=str, apply=apply)


def timer(cents=100, time_ns=FAR_NS):
    return lambda message: [At(time_ns, message(cents))]


def sent(cents=100, to="ben"):
    return lambda message: [Send(to, message(cents))]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (timer(), timer(95)),
        (timer(), timer(time_ns=FAR_NS + 1)),
        (sent(), sent(95)),
        (sent(), sent(to="cy")),
        (sent(), lambda _: []),
        (lambda _: [], timer()),
    ],
)
@pytest.mark.parametrize("frozen", [False, True])
def test_other_messages_or_timers_stop_the_start(tmp_path, first, second, frozen):
    serve(purses(first, bring(frozen=frozen)), tmp_path, buying("ada"), crashes=True)
    with pytest.raises(NotDeterministic, match="it sent other messages or set other timers the first time"):
        serve(purses(second, bring(frozen=frozen)), tmp_path, looking)
    assert serve(purses(first, bring(frozen=frozen)), tmp_path, looking) == "paid"


@pytest.mark.parametrize("effects", [timer(), sent()])
@pytest.mark.parametrize("frozen", [False, True])
def test_a_new_field_with_a_default_is_no_difference(tmp_path, effects, frozen):
    serve(purses(effects, bring(frozen=frozen)), tmp_path, buying("ada"), crashes=True)
    assert serve(purses(effects, bring(("note", str, ""), frozen=frozen)), tmp_path, looking) == "paid"


def test_the_encoded_part_of_a_transaction_is_compared_unless_its_type_has_changed():
    def digest(part):
        effects, encoded = EffectDigest(), encode_value(part)
        effects.add([Send("ben", encoded, "hold", PartitionId("bank"))], [Message("bank/0", encoded)])
        return effects.take()

    others = bring()(100), bring()(95), bring(("note", str, ""))(100)
    assert [are_same_effects(digest(each), digest(bring()(100))) for each in others] == [True, False, True]


def test_a_node_of_0_10_reads_a_result_with_effects_and_its_own_results_are_not_compared():
    class ResultOf010(msgspec.Struct, array_like=True, tag="result"):
        position: int
        digest: bytes
        failures: list[Failure] = []
        events: bytes = b""

    old = msgspec.msgpack.decode(encode_value(Result(7, b"digest", effects=bytes(24))), type=ResultOf010)
    assert are_same_effects(bytes(24), msgspec.msgpack.decode(encode_value(old), type=Result).effects)
