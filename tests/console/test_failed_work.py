"""Failed timers, jobs and runs look alike in the console, lead to the user's line, and have the same buttons."""

import asyncio
import re
from html import escape, unescape

import pytest

from ropewalk.app.data_tools.console import timer_actions
from ropewalk.coordination.private_fields import HIDDEN
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.access import test_console as secured
from tests.console.billing import billing
from tests.console.consoles import JSON, consoled, form_of
from tests.support.waiting import until


async def needs_of(console, *titles):
    """Wait for alerts with these titles, and return them."""
    data = await console.until("", lambda data: {*titles} <= {each["title"] for each in data["needs"]})
    return [next(each for each in data["needs"] if each["title"] == title) for title in titles]


async def button(http, page, label):
    return unescape(re.search(f'href="([^"]*)"[^>]*>{label}<', (await http.get(page)).text)[1])


async def act(http, address):
    """Send an action's form twice, and return the result that the next page shows."""
    form = form_of((await http.get(address)).text) | {"why": "mended"}
    for _ in range(2):
        page = await http.post(address.partition("?")[0], data=form, follow_redirects=True)
    return re.search('class="told[^>]*>([^<]*)', page.text)[1]


def test_a_timer_a_job_and_a_run_are_urgent_show_their_line_and_can_be_retried():
    async def main():
        async with consoled(b.app.service()) as console, console.signed_in("ada") as http:
            await b.sign_up.call(7)
            await b.schedule.call(7)
            await b.mail.using(key="7").start(7)
            await b.collect.using(key="7").start("charge")
            titles = "Timer renew:7 has failed", "Job mail:7 has failed", "Workflow collect:7 is stuck"
            needs = await needs_of(console, *titles)
            await console.until("", lambda data: len(data["needs"]) == 3)
            await console.until("/errors", lambda data: len(data["billing"]) >= 3)
            [row, *work] = await console.data("/find", q="7")
            assert {each["link"] for each in work} == {each["link"] for each in needs}
            assert (await http.get(row["link"], headers=JSON)).json()["work"] == work
            assert [each["link"] for each in await console.data("/find", q="renew:7")] == [needs[0]["link"]]
            for need, name in zip(needs, ["renew", "mail", "charge"], strict=True):
                page = (await http.get(need["link"])).text
                assert need["is_urgent"]
                assert f'<mark>rates["{name}"]</mark>' in page
                assert all(f">{label}" in page for label in ("Retry…", "Cancel ", "Retry all", "Tracebacks"))
                assert "DE02" not in page + (await http.get(need["link"], headers=JSON)).text
                b.rates[name] = 1
                assert "retried" in (await act(http, need["acts"][0][1])).lower()
            await console.until("", lambda data: not data["needs"])
            assert await b.renewals.call() == 1
            assert (await http.get(needs[0]["link"])).status_code == 404
            assert "Nothing was changed" in await act(http, needs[0]["acts"][0][1])

    b = billing()
    asyncio.run(main())


@pytest.mark.parametrize("partitions", [1, 4])
def test_many_timers_are_listed_in_pages_and_retried_or_cancelled_together(partitions, monkeypatch):
    async def main():
        async with consoled(b.app.service(partitions=partitions)) as console, console.signed_in("ada") as http:
            for id_ in range(30):
                await b.schedule.call(id_, f"<i>{id_}")
            [need] = await needs_of(console, "30 timers of renew have failed")
            first = await console.data("/timers")
            second = await console.data("/timers", failed_after=first["failed_next"])
            keys = [each["key"] for each in first["failed"] + second["failed"]]
            assert (sorted(keys), second["failed_next"]) == (sorted(f"<i>{id_}" for id_ in range(30)), None)
            assert "renew:&lt;i&gt;" in (await http.get(need["link"])).text
            # They were refused, so no error group has them.
            assert "30 timers of renew" in (await http.get("/console/errors")).text
            b.rates["renew"] = 1
            for id_ in range(10):
                await b.sign_up.call(id_)
            assert "Retried 30 timers" in await act(http, need["acts"][0][1])
            await console.until("/timers", lambda data: data["failed_counts"] == {"renew": 20} and not data["timers"])
            name = f"renew:{escape((await console.data('/timers'))['failed'][0]['key'])}"
            one, rest = [await button(http, need["link"], each) for each in ("Cancel…", "Cancel all of renew…")]
            assert f"Cancel the timer {name}?" in (await http.get(one)).text
            assert await act(http, one) == f"Cancelled the timer {name}."
            assert "Cancel 19 failed timers of renew?" in (await http.get(rest)).text
            assert "Cancelled 19" in await act(http, rest)
            assert ((await console.data("/timers"))["failed"], await b.renewals.call()) == ([], 10)
            for query, status in {"timer=x": 400, "failed_after=1": 400, "timer=9.1": 404}.items():
                assert (await http.get(f"/console/timers?{query}")).status_code == status

    monkeypatch.setattr(timer_actions, "_BATCH", 7)
    b = billing()
    asyncio.run(main())


def test_a_timer_that_falls_due_during_a_restart_is_among_the_errors():
    async def long_ago(b):
        async with b.app.open(engine, clock_ns=virtual_loop().now_ns):
            await b.sign_up.call(7)
            await b.schedule.call(7, after_s=3_600)

    async def main():
        async with consoled(billing().app.service(), engine=engine) as console:
            await needs_of(console, "Timer renew:7 has failed")
            [group] = (await console.until("/errors", lambda data: data["billing"]))["billing"]
            [timer] = (await console.data(f"/errors/billing/{group['id']}"))["work"]
            assert (timer["what"], bool(group["first_release"])) == ("Timer renew:7 of billing", True)

    engine = MemoryEngine()
    run_virtual(long_ago(billing()))
    asyncio.run(main())


def test_the_page_of_a_run_shows_only_its_own_line_for_every_kind_of_step():
    async def main():
        async with consoled(b.app.service()) as console:
            await b.sign_up.call(7)
            steps = "charge", "renew", "book", "quote", "mail", "collect"
            for step in steps:
                await b.collect.using(key=step).start(step)
            for step in steps:
                await console.until("/jobs", lambda data: data["errors"], run=f"collect:{step}")
            for step in steps:
                page = (await console.http.get("/console/jobs", params={"run": f"collect:{step}"})).text
                lines = re.findall('class="failing".*?</div>', page)
                assert [f'rates["{step}"]' in each for each in lines] == [True], step

    b = billing()
    asyncio.run(main())


def test_retrying_work_is_shown_from_its_first_failure_and_its_pause_can_be_ended():
    async def main():
        async with consoled(b.app.service()) as console, console.signed_in("ada") as http:
            runs = [await b.dun.using(key=key).start() for key in "abc"]
            await b.sync.using(key="7").start(7)
            of_runs, of_job = await needs_of(console, "3 runs of dun are retrying", "Job sync:7 is retrying")
            assert not any(each["is_urgent"] for each in (of_runs, of_job))
            listed = await console.data("/jobs", state="retrying")
            assert (len(listed["runs"]), len(listed["jobs"])) == (3, 1)
            b.rates["charge"] = 1
            await act(http, await button(http, "/console/jobs?run=dun:a", "Retry now…"))
            await runs[0].result(timeout_s=120)
            assert "Retried 2 runs" in await act(http, of_runs["acts"][0][1])
            await asyncio.gather(*(each.result(timeout_s=120) for each in runs))

            async def is_retried():
                # Its pauses are short, so it may be running.
                return "was retried" in await act(http, of_job["acts"][0][1])

            await until(is_retried)
            await act(http, await button(http, of_job["link"], "Cancel job…"))
            assert "no longer waits" in await act(http, of_job["acts"][0][1])

    b = billing()
    asyncio.run(main())


def test_a_viewer_learns_that_a_timer_has_failed_but_not_its_key_and_finds_no_row(tmp_path):
    async def main():
        async with secured.consoled(tmp_path, b.app.service()) as (served, _):
            viewer = await secured.signed_in(served, "vic", "viewer") | JSON
            await b.sign_up.call(7)
            await b.schedule.call(7, "confidential")

            async def is_shown():
                return "confidential" in (await served.http.get("/console", headers=served.admin | JSON)).text

            await until(is_shown)
            overview = await served.http.get("/console", headers=viewer)
            assert "confidential" not in overview.text
            assert any("failed and waits" in each["title"] and each["is_urgent"] for each in overview.json()["needs"])
            for path, status in {
                "timers?timer=0.1": 403,
                "act/retry-timers": 403,
                "find?q=c7@example.org": 404,
            }.items():
                assert (await served.http.get(f"/console/{path}", headers=viewer)).status_code == status

    b = billing()
    asyncio.run(main())


def test_a_timers_key_is_hidden_if_it_has_a_private_argument():
    async def main():
        async with consoled(b.app.service()) as console:
            await b.schedule.call(7, "debit-DE02")
            await b.schedule.call(8, "DE02", 3_600)
            await b.schedule.call(9, "public", 7_200)
            data = await console.until("/timers", lambda data: data["failed"] and len(data["timers"]) == 2)
            assert [each["key"] for each in data["failed"] + data["timers"]] == [HIDDEN, HIDDEN, "public"]
            [need] = await needs_of(console, f"Timer renew:{HIDDEN} has failed")
            for page in "/console/timers", "/console/errors", need["link"]:
                assert "DE02" not in (await console.http.get(page)).text

    b = billing()
    asyncio.run(main())
