"""The pages of a row, job or run show its own work, errors and attempts, and the search finds the row."""

import pytest

from ropewalk import Refuse
from tests.console.consoles import JSON, Opened
from tests.console.shop import LONG_KEY, shop, until_alerts
from tests.console.test_failed_work import act, button
from tests.console.test_pages import with_console
from tests.coordination.jobs.test_operating import command


async def page_of(console: Opened, **query: str) -> str:
    return (await console.http.get("/console/jobs", params=query)).text


async def row_of(console: Opened, search: str) -> dict:
    found = await console.data("/find", q=search)
    return (await console.http.get(found[0]["link"], headers=JSON)).json()


def test_a_row_with_a_long_integer_key_has_its_work_and_referrers() -> None:
    s = shop()

    @with_console(s.app.service())
    async def _(console: Opened) -> None:
        await s.place.call(LONG_KEY, True)
        await s.ship.using(key=str(LONG_KEY)).start(LONG_KEY)
        await until_alerts(console, f"Job ship:{LONG_KEY} has failed")
        page = await row_of(console, str(LONG_KEY))
        assert page["row"] == {"id": LONG_KEY, "cents": LONG_KEY + 1}
        assert [each["state"] for each in page["work"]] == ["failed"]
        assert page["referrers"][0]["rows"] == [{"id": 1, "order": LONG_KEY}]


def test_the_work_of_a_customer_is_not_that_of_the_order_with_the_same_key() -> None:
    s = shop()

    @with_console(s.app.service())
    async def _(console: Opened) -> None:
        await s.place.call(52)
        for job in s.greet, s.ship:
            await job.using(key="52").start(52)
        await until_alerts(console, "Job greet:52 has failed", "Job ship:52 has failed")
        for table, expected in {"order": ["ship", "greet"], "customer": ["greet", "ship"]}.items():
            page = await row_of(console, f"{table} 52")
            [own], [other] = page["work"], page["other_work"]
            assert [own["function"], other["function"]] == expected


def test_the_search_takes_a_number_sign_and_plurals_and_finds_deleted_rows() -> None:
    s = shop()

    @with_console(s.app.service())
    async def _(console: Opened) -> None:
        await s.place.call(53, True)
        for text in "order #53", "orders 53", "Order#53", "ORDERS # 53":
            assert [each["what"] for each in await console.data("/find", q=text)] == ["Order 53 of shop"]
        assert len(await console.data("/find", q="#53")) == 2
        assert (await row_of(console, "order lines 1"))["row"] == {"id": 1, "order": 53}
        await s.place.call(54)
        with pytest.raises(Refuse, match="An Order with the key"):
            await s.place.call(54)
        await s.delete.call(54)
        page = await row_of(console, "order 54")
        assert (page["row"], [each["command"] for each in page["history"]]) == (None, ["delete", "place"])


def test_a_job_leads_with_its_own_reason_and_with_no_error_once_it_is_done() -> None:
    s = shop()

    @with_console(s.app.service())
    async def _(console: Opened) -> None:
        await s.ship.using(key="refused").start(-1)
        await console.until("/jobs", lambda data: data["state"] == "rejected", id="ship:refused")
        await s.ship.using(key="7").start(7)
        await s.hang.using(key="7").start()
        await console.until("/errors", lambda data: len(data["shop"]) == 2)
        page = await page_of(console, id="ship:refused")
        assert "KeyError" not in page
        assert page.index("It has no address.") < page.index("Attempts")
        assert 'class="lead"></p>' not in await page_of(console, id="hang:7")
        await until_alerts(console, "Job ship:7 has failed")
        s.rates["ship"] = 1
        await console.http.post("/job-retries", json={"ids": ["ship:7"]})
        await console.until("/jobs", lambda data: data["state"] == "done", id="ship:7")
        page = await page_of(console, id="ship:7")
        assert page.index("Result") < page.index("Where ship raised")


def test_a_cancellation_adds_no_attempt_and_its_incident_can_be_read_and_discarded() -> None:
    s = shop()

    @with_console(s.app.service())
    async def _(console: Opened) -> None:
        await s.checkout.using(key="7").start(2)
        await until_alerts(console, "Workflow checkout:7 is stuck")
        await console.http.post("/workflows/checkout:7/cancel", json={"who": "ann"})
        data = await console.until("/jobs", lambda data: data["summary"]["state"] == "compensated", run="checkout:7")
        assert [each["number"] for each in data["steps"][0]["failures"]] == [1, 2]

        def warnings(data: dict) -> list[dict]:
            return [each for each in data["needs"] if each["title"].startswith("Incidents")]

        [warning] = warnings(await console.until("", warnings))
        assert "<code>ropewalk workflow incidents</code>" in (await console.http.get("/console")).text
        assert "may have taken effect" in (await console.http.get(warning["link"])).text
        async with console.signed_in("ada") as ada:
            result = await act(ada, await button(ada, warning["link"], "Discard…"))
        assert result == "An incident of checkout:7 was discarded."
        assert (await console.data("/jobs"))["incidents"] == []
        await console.until("", lambda data: not warnings(data))


def test_the_retry_of_a_step_that_is_a_job_keeps_its_failed_attempts() -> None:
    s = shop()

    @with_console(s.app.service())
    async def _(console: Opened) -> None:
        async def run_when(state: str, failures: int) -> dict:
            def is_so(data: dict) -> bool:
                return data["summary"]["state"] == state and len(data["steps"][0]["failures"]) == failures

            return await console.until("/jobs", is_so, run="refund:7")

        await s.refund.using(key="7").start()
        [step] = (await run_when("stuck", 1))["steps"]
        assert "Cancel job" not in await page_of(console, id=step["job"])
        await console.http.post("/workflows/refund:7/retry", json={"who": "ann"})
        await run_when("stuck", 2)
        s.rates["ship"] = 1
        await console.http.post("/workflows/refund:7/retry", json={"who": "ann"})
        [step] = (await run_when("completed", 2))["steps"]
        assert [(each["number"], each["error"][:8]) for each in step["failures"]] == [
            (1, "KeyError"),
            (2, "KeyError"),
        ]
        assert "attempt 2" in await command("job", "show", "refund:7", "--url", console.url)
