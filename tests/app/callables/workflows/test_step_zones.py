"""The result of a command or query that is a step keeps the names of its time zones, as a row does."""

from datetime import datetime, timedelta
from typing import Annotated
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field

from ropewalk import App, Flow
from ropewalk.app import Encoded
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.callables.jobs import step_result
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.access.secured import secured

FIRST = datetime(2027, 3, 1, 9, tzinfo=ZoneInfo("Europe/Berlin"))


class Contract(BaseModel):
    visits: list[datetime]
    pin: str = Field("", exclude=True)
    note: Annotated[str, Encoded(lambda data: data.hex().encode(), lambda data: bytes.fromhex(data.decode()))] = ""


def visits(kind, **options):
    app = App("visits")

    @getattr(app, kind)(**options)
    def contract() -> Contract:
        return Contract(visits=[FIRST], pin="1234", note="dog")

    @getattr(app, kind)(**options)
    def first() -> datetime:
        return FIRST

    @app.workflow
    async def next_visit(flow: Flow) -> list[str]:
        stored, alone = await flow.do(contract), await flow.do(first)
        await flow.sleep(60)
        return [*((each + timedelta(days=31)).isoformat() for each in (*stored.visits, alone)), stored.note]

    return app, contract, next_visit


@pytest.mark.parametrize(("kind", "options"), [("query", {}), ("command", {}), ("command", {"internal": True})])
def test_a_month_later_is_at_the_same_local_time(kind, options):
    app, _, next_visit = visits(kind, **options)
    with app.test() as test:
        run = next_visit.start_sync()
        test.restart()
        assert run.result_sync() == ["2027-04-01T09:00:00+02:00", "2027-04-01T09:00:00+02:00", "dog"]


@pytest.mark.anyio
@pytest.mark.parametrize("kind", ["query", "command"])
async def test_a_workers_step_gets_the_zone_but_no_excluded_field_and_other_callers_get_plain_json(tmp_path, kind):
    app, contract, _ = visits(kind)
    async with secured(visits(kind)[0].service(), tmp_path, SharedMemory().engine()) as site:
        headers = await site.key("ada", "client")
        async with app.connect(site.url, headers=headers, ca=tmp_path / "ca.pem"):
            reply = await contract._backend().call(contract, contract._call_of((), {}), Options(is_step=True))
            recorded = step_result(contract, reply)
            result, _ = contract.results.read_recorded(recorded.value, recorded.stamp)
            assert (result.visits[0].tzinfo, result.pin, result.note) == (FIRST.tzinfo, "", "dog")
            assert (await contract.call()).visits == [FIRST]
        path = "/queries/contract" if kind == "query" else "/commands/contract"
        assert '"visits":["2027-03-01T09:00:00+01:00"]' in (await site.http.post(path, headers=headers)).text
