"""The marks that releases 0.4.0 and 0.5.0 stored in place of stamps are still read."""

from contextlib import nullcontext
from datetime import timedelta

import msgspec
import pytest

from ropewalk import Refuse
from ropewalk.app.database.evolution import old_stamps
from ropewalk.app.database.evolution.conversion import JOB, convert
from ropewalk.app.database.store.schema import Schema, decode_schema
from ropewalk.errors import Rejected
from tests.app.callables.test_stored_results import producing
from tests.app.database.evolution.test_matrix import MONEY, TIP, model
from tests.app.database.evolution.test_type_stamps import FEE, GROWN, RENAMED_FEE, STATE, SWAPPED
from tests.app.database.evolution.unstamped import without_stamps
from tests.app.state_machine.deploys.test_deploys import AB, BA, taking, times_100

MEMBERS = b'"enums":[["%b",[["NEW","1"],["PAID","2"]]]]'


def results_of(hint, **changes):
    return producing(FEE, None, hint, **changes).command.results


def trailer(types):
    return bytes(b" \t\n\r"[byte >> shift & 3] for byte in b"{%b}" % types for shift in (6, 4, 2, 0)) + b"\r"


def test_enums_and_positions_are_resolved_by_name():
    for hint, sample, value in [
        (SWAPPED, (b"2", MEMBERS % b"value"), SWAPPED.PAID),
        (BA, (b"[1,2]", b'"positions":[["value",[["Pair",["a","b"]]]]]'), BA(a=1, b=2)),
    ]:
        json = b'{"value":%b,"$upgrades":{"$types":{%b}}}' % sample
        assert taking(hint, "job", None).function.arguments_in(json) == {"value": value}
    results = results_of(SWAPPED)
    assert trailer(b"") == b"\t\r\n\r\t\r\r\t\r"
    assert results.read_recorded(b"2%b " % trailer(MEMBERS % b"result"), b"")[0] is SWAPPED.PAID
    stamp = old_stamps.of_answer(b"{%b}" % (MEMBERS % b"State"), results.declared)
    assert convert(b"2", stamp, results.declared, JOB).json == b"1"


@pytest.mark.parametrize(("applied", "x"), [(b"{}", 300), (b'{"applied":["times_100"]}', 3)])
def test_rows_in_results_and_answers_are_upgraded_once(applied, x):
    results = results_of(FEE, upgrade=times_100)
    assert results.read_recorded(b'{"id":1,"x":3,"$upgrades":{"Fee":%b}} ' % applied, b"")[0] == FEE(1, x)
    stamp = old_stamps.of_answer(b'{"tables":{"Fee":%b}}' % applied, results.declared)
    assert results.decode(convert(b'{"id":1,"x":3}', stamp, results.declared, JOB).json) == FEE(1, x)


def test_the_tabs_of_a_reply_count_its_upgrades():
    table = {"number": 1, "key": ["id"], "fields": {}, "upgrades": ["times_100"]}
    starts = {"upgrade_starts": {"times_100": {"number": 2, "time_ns": 9}}}
    command = producing(FEE, upgrade=times_100).command
    for stored, marks, x in (table | starts, b"\t", 500), (table | starts, b"\t\t", 5), (table, b"", 5):
        schema = msgspec.convert({"tables": {"Fee": stored}}, Schema)
        assert command.result_in(command.contracts.repeated(b'={"id":1,"x":5}' + marks, b"", schema)).x == x


def test_a_lost_and_a_gained_field_are_refused_in_a_result_and_in_arguments_that_record_them():
    job, results = taking(RENAMED_FEE, "job", None).function, results_of(RENAMED_FEE)
    job.code.stored_schemas["shop/0"] = decode_schema(b"\x81\xa7renames\x81\xa4note\x91\x92\xa1x\xa1y")
    with pytest.raises(Refuse, match="`x` would be ignored"):
        job.arguments.decode_stored(b'{"value":{"id":1,"x":5}}', b"")
    ignored = b'{"value":{"id":1,"x":5},"$upgrades":{"$types":{"ignored":["x"]}}}'
    assert job.arguments.decode_stored(ignored, b"") == {"value": RENAMED_FEE(1)}
    with pytest.raises(ValueError, match="`x` would be ignored"):
        results.read_recorded(b'{"id":1,"x":5}' + trailer(b'"fields":[["Fee",["id","x"]]]'), b"")
    with pytest.raises(ValueError, match="`x` would be ignored"):
        results.read_recorded(b'{"id":1,"x":5}', b"")


@pytest.mark.parametrize(
    ("value", "new", "reason"),
    [
        (STATE.PAID, SWAPPED, "another member"),
        (AB(1, 2), BA, "position"),
        (MONEY(5), TIP | MONEY, "class"),
        (FEE(1, 5), RENAMED_FEE, "`x` would be ignored"),
        (model(x=int)(x=3), model(x=timedelta), "no unit"),
        (STATE.PAID, GROWN, ""),
        (model(x=timedelta)(x=3), model(x=timedelta, y=(int, 0)), ""),
    ],
)
def test_the_last_deploy_s_parameters_protect_a_call_without_any_mark(value, new, reason):
    first = taking(type(value), "job", value)
    with first.app.test() as test:
        with without_stamps(keeps_upgrades=False):
            first.later.call_sync()
        with pytest.raises(Rejected, match=reason) if reason else nullcontext():
            test.restart(taking(new, "job", None).app)
