"""Many runs of one workflow hide no run of another, and counts are exact or say that they are not."""

import pytest

from ropewalk.console import run_scans
from tests.console.consoles import Opened
from tests.console.shop import shop, until_alerts
from tests.console.test_pages import with_console


@pytest.mark.parametrize("partitions", [1, 2])
def test_runs_are_counted_and_found_beyond_the_first_query(partitions: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_scans, "RUNS_PAGE_MAX", 3)
    monkeypatch.setattr(run_scans, "ROWS_PAGE", 4)
    s = shop()

    @with_console(s.app.service(partitions=partitions))
    async def _(console: Opened) -> None:
        async def listed(workflow: str) -> list[str]:
            ids, after = [], ""
            while after is not None:
                page = await console.data("/jobs", queue=f"workflow/{workflow}", state="stuck", after=after)
                ids, after = ids + [each["id"] for each in page["runs"]], page["after"]
            return sorted(ids)

        await s.refund.using(key="7").start()
        await s.check_out.call(0, 10)
        await until_alerts(console, "10 runs of checkout are stuck", "Workflow refund:7 is stuck")
        assert await listed("checkout") == [f"checkout:{key}" for key in range(10)]
        assert len((await console.data("/jobs", queue="workflow/refund", state="stuck"))["runs"]) == 1
        async with console.signed_in("ada") as ada:
            form = await ada.get("/console/act/cancel-step?service=shop&workflow=checkout&step=charge")
            assert "Cancel 10 stuck runs of checkout at charge?" in form.text
            monkeypatch.setattr(run_scans, "FAILED_RUNS_LOOKED_MAX", 3)
            form = await ada.get("/console/act/cancel-runs?service=shop&workflow=checkout")
            assert "Cancel at least " in form.text
        assert await listed("refund") == ["refund:7"]
