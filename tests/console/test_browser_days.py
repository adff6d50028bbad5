"""The console in a browser, when time has passed: days since its entries, or a moment since a repair."""

import asyncio
import time
from datetime import UTC, datetime

import pytest

from ropewalk import App
from ropewalk.console.limits import SESSION_S
from ropewalk.observability.trace_buffer import KEPT, KeptSpan
from tests.console.consoles import consoled
from tests.console.shop import LONG_KEY, shop, until_alerts
from tests.console.test_browser import show
from tests.console.test_browser_shop import as_admin, sees
from tests.support.waiting import Wait, until

TIMES = "[...document.querySelectorAll('main time')].map((each) => [each.dateTime, each.textContent])"
PAGES = "", "/actions", "/users", "/traces", f"/traces/{'7' * 32}", "/jobs?service=shop&queue=ship", "/errors"


@pytest.mark.second_tier
def test_each_page_shows_the_date_of_an_earlier_day_and_counts_no_expired_session(monkeypatch):
    s, real_ns, days = shop(), time.time_ns, SESSION_S // 86_400 + 1

    async def main():
        async with consoled(s.app.service()) as console:
            async with console.signed_in("otto"):
                await console.http.post("/commands/place", json={"id": LONG_KEY})
                await s.ship.using(key="1").start(1)
                await until_alerts(console, "Job ship:1 has failed")
            KEPT.add(KeptSpan("7" * 32, "1", "", "POST /commands/place", real_ns(), real_ns()))
            first_day = f"{datetime.fromtimestamp(real_ns() / 1e9, UTC):%Y-%m-%d}"
            monkeypatch.setattr(time, "time_ns", lambda: real_ns() + days * 86_400 * 10**9)

            def story(page):
                for path in PAGES:
                    show(page, f"{console.url}/console{path}")
                    earlier = [text for moment, text in page.run(TIMES) if moment.startswith(first_day)]
                    assert all(text.startswith(first_day) for text in earlier), path
                    assert earlier or not path, path
                show(page, f"{console.url}/console/users")
                browsers = "[...document.querySelectorAll('tbody tr')].map((each) => each.children[4].textContent)"
                assert page.run(browsers) == ["1", "0"]

            await as_admin(console, story)

    asyncio.run(main())


@pytest.mark.second_tier
def test_the_first_page_is_calm_once_each_failed_job_has_succeeded():
    app, broken = App("mail"), {0, 1, 2}

    @app.job(tries=2, reuse="never")
    async def send_receipt(number: int) -> None:
        if number in broken:
            raise ConnectionError("The relay is down.")

    async def retry(console, id_):
        meter = app.code.meters.of("job", "send_receipt")
        before = meter.returned
        (await console.http.post("/job-retries", json={"ids": [id_], "who": "ada", "why": "x"})).raise_for_status()
        await until(lambda: meter.returned > before)

    async def main():
        async with consoled(app.service()) as console:
            ids = [(await send_receipt.using(key=str(each)).start(each)).id for each in range(3)]
            polling = Wait()
            while (await console.http.get("/jobs?state=failed")).text.count("send_receipt:") < 3:
                await polling.pause()
            await console.until("", lambda data: any("keeps raising" in each["title"] for each in data["needs"]))
            broken.clear()
            for id_ in ids[:2]:
                await retry(console, id_)
            assert [*app.code.meters.findings("mail")]
            await retry(console, ids[2])
            assert not [*app.code.meters.findings("mail")]

            await as_admin(console, lambda page: sees(page, "Nothing needs you"))

    asyncio.run(main())
