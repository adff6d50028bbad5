"""What an operator meets while retrying work and editing rows, mostly in a real browser."""

import asyncio
import json
import re
import subprocess
from collections import Counter
from dataclasses import dataclass
from datetime import timedelta
from html import unescape
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.console.limits import SESSION_S
from ropewalk.coordination.workflows import client
from ropewalk.coordination.workflows.messages import Happened
from ropewalk.coordination.workflows.state import What
from ropewalk.coordination.workflows.timeline import steps_of
from ropewalk.host.ports import claim_ports
from ropewalk.host.system import now_ns
from tests.console.consoles import consoled, form_of
from tests.console.test_browser import arrive, press
from tests.console.test_browser_shop import as_admin, click, sees
from tests.console.test_pages import with_console
from tests.http.test_real_proxies import from_guide, is_up
from tests.support.waiting import until, until_sync
from tests.systems.logistics.map.browser import opened


@dataclass
class Parcel:
    id: int
    address: str = "Hafenstraße 1"
    grams: int = 0


def post_office():
    app, calls, rates = App("post"), Counter(), {}
    parcels = app.table(Parcel, history=timedelta(days=1))

    def poll(run: str, number: int) -> None:
        calls[run, f"poll {number}"] += 1

    def weigh_and_measure_the_parcel(run: str) -> None:
        calls[run, "weigh"] += 1

    def frank() -> int:
        return rates["postage"]

    @app.command
    def charge(run: str) -> None:
        calls[run, "charge"] += 1

    @app.command
    def put(parcel: Parcel) -> None:
        parcels.put(parcel)

    @app.workflow(reuse="never")
    async def send(flow: Flow, run: str) -> None:
        await flow.do(weigh_and_measure_the_parcel, run)
        await flow.do(charge, run)
        for number in range(3):
            await flow.do(poll, run, number)
        await flow.do(frank, tries=1)

    @app.job(tries=1)
    def label(id: int) -> int:
        if id == 0:
            raise Refuse("no_address", "It has no address.")
        if id == 1:
            return rates["first line"]
        return rates["second line"]

    async def stuck(console, *ids):
        for id_ in ids:
            await client.start(console.nodes["post"], "send", {"run": id_}, id_=id_)
        await settled(console, *ids)

    return SimpleNamespace(**locals())


async def settled(console, *ids):
    for id_ in ids:
        await client.wait_workflow(console.nodes["post"], id_, deadline_s=60)


def type_text(page, text):
    """Send each key to whatever has the focus."""
    for each in text:
        keys = {"key": each, "code": "Space", "windowsVirtualKeyCode": 32} if each == " " else {"key": each}
        page.ask("Input.dispatchKeyEvent", type="keyDown", text=each, **keys)
        page.ask("Input.dispatchKeyEvent", type="keyUp", **keys)


def open_form(page, step, label):
    rows = "[...document.querySelectorAll('#steps tbody tr')]"
    row = f"{rows}.find((row) => row.cells[0].firstChild.data === {json.dumps(step)})"
    arrive(page, row)
    page.run(f"[...{row}.querySelectorAll('a')].find((each) => each.text === {json.dumps(label)}).click()")
    arrive(page, "document.querySelector('dialog[open] #why')")


def visit(page, console, path):
    page.ask("Page.navigate", url=f"{console.url}/console/{path}")


def test_a_reason_that_is_typed_at_once_accepts_no_second_charge():
    p = post_office()

    @with_console(p.app.service())
    async def _(console):
        def story(page):
            visit(page, console, "jobs?service=post&run=a")
            open_form(page, "weigh_and_measure_the_parcel", "Retry from here…")
            type_text(page, "wrong postage")
            assert page.run("[why.value, document.querySelector('[name=accept]').checked]") == [
                "wrong postage",
                False,
            ]
            press(page, "Enter")
            sees(page, "deduplicate: charge. If they may run again, tick the box.")
            assert (page.run("why.value"), p.calls["a", "charge"]) == ("wrong postage", 1)
            page.run("document.querySelector('[name=accept]').click()")
            click(page, "Retry", "main button")
            sees(page, "also repeating steps that have had an effect")

        await p.stuck(console, "a")
        await as_admin(console, story)
        await settled(console, "a")
        assert p.calls["a", "charge"] == 2


@pytest.mark.parametrize("label", ["Retry from here…", "all stuck runs…"])
def test_a_form_is_refused_if_its_run_was_retried_meanwhile(label):
    p = post_office()

    @with_console(p.app.service())
    async def _(console):
        async def retry_elsewhere():
            await client.retry(console.nodes["post"], "a", who="ben", from_step="poll")
            await until(lambda: p.calls["a", "poll 2"] == 2)
            await settled(console, "a")

        def story(page):
            visit(page, console, "jobs?service=post&run=a")
            open_form(page, "poll", label)
            asyncio.run_coroutine_threadsafe(retry_elsewhere(), loop).result()
            type_text(page, "once more")
            press(page, "Enter")
            sees(page, "has changed since you saw it")

        loop = asyncio.get_running_loop()
        await p.stuck(console, "a")
        await as_admin(console, story)
        assert p.calls["a", "poll 0"] == 2


def test_all_stuck_runs_are_counted_and_retried_from_the_chosen_step_of_a_loop():
    p = post_office()

    @with_console(p.app.service())
    async def _(console):
        def story(page):
            visit(page, console, "jobs?service=post&run=a")
            open_form(page, "poll#3", "all stuck runs…")
            sees(page, "Retry 2 stuck runs of send from poll#3?")
            type_text(page, "rates are in")
            press(page, "Enter")
            sees(page, "Retried 2 runs of send from poll#3.")

        await p.stuck(console, "a", "b")
        p.rates["postage"] = 1
        await as_admin(console, story)
        await settled(console, "a", "b")
        assert [p.calls[run, f"poll {number}"] for run in "ab" for number in range(3)] == [1, 1, 2] * 2


def test_a_history_and_the_steps_fit_on_a_phone():
    p = post_office()

    @with_console(p.app.service())
    async def _(console):
        def story(page):
            page.ask("Emulation.setDeviceMetricsOverride", width=390, height=800, deviceScaleFactor=1, mobile=True)
            for path, part in (row, "history"), ("jobs?service=post&run=a", "steps"):
                visit(page, console, path)
                arrive(page, f"document.querySelector('#{part} td')")
                cells = f"[...document.querySelectorAll('#{part} td')].filter((each) => each.offsetWidth)"
                assert page.run(
                    f"{cells}.every((each) => each.getBoundingClientRect().right <= 390 && each.offsetWidth > 300)"
                )

        await p.stuck(console, "a")
        row = await edited_parcel(console)
        await as_admin(console, story)


async def edited_parcel(console):
    """Write a parcel twice, and return the path of its page."""
    for grams in 1, 2:
        (await console.http.post("/commands/put", json={"parcel": {"id": 7, "grams": grams}})).raise_for_status()
    return re.search(r"tables/post/Parcel/\w+", (await console.http.get("/console/tables/post/Parcel")).text)[0]


def test_after_a_stale_edit_the_form_has_the_new_values_and_can_be_saved():
    @with_console(post_office().app.service())
    async def _(console):
        def fields(page):
            return json.loads(unescape(re.search(r"<textarea[^>]*>(.*)</textarea>", page, re.DOTALL)[1]))

        async def save(page, **changes):
            form = form_of(page) | {"why": "moved", "row": json.dumps(fields(page) | changes)}
            return await ada.post(
                unescape(re.search(r'class="ask" method="post" action="([^"]*)"', page)[1]), data=form
            )

        row = await edited_parcel(console)
        async with console.signed_in("ada", "admin") as ada:
            page = (await ada.get(f"/console/{row}")).text
            assert "Jobs and runs without this row" in page
            form = (await ada.get(unescape(re.search(r'href="([^"]*/edit\?[^"]*)"', page)[1]))).text
            await console.http.post("/commands/put", json={"parcel": {"id": 7, "grams": 3}})
            stale = await save(form, address="Kai 2")
            assert (stale.is_client_error, fields(stale.text)["grams"], "Kai 2" in stale.text) == (True, 3, True)
            assert (await save(stale.text, address="Kai 2")).status_code == 303
        assert (await console.data(f"/{row}"))["row"] == {"id": 7, "address": "Kai 2", "grams": 3}


def test_a_job_shows_its_own_line_and_failed_and_refused_jobs_are_counted():
    p = post_office()

    @with_console(p.app.service())
    async def _(console):
        async def page(path):
            return unescape((await ada.get(f"/console{path}")).text)

        async with p.app.connect(console.url):
            ids = [(await p.label.start(each)).id for each in range(3)]
        await console.until(
            "/jobs", lambda data: Counter(each["state"] for each in data["jobs"]) == {"failed": 2, "rejected": 1}
        )
        async with console.signed_in("ada") as ada:
            for id_, own, other in (ids[1], "first", "second"), (ids[2], "second", "first"):
                marked = re.findall(r"<mark>(.*?)</mark>", await page(f"/jobs?service=post&id={id_}"))
                assert (len(marked), own in marked[0], other in marked[0]) == (1, True, False)
            assert "Retry 2 failed jobs of label?" in await page("/act/retry-queue?service=post&name=label")
            assert "1 job of post ended with a refusal" in await page("")


def test_held_data_says_so_beside_its_work_and_its_resumption_is_listed():
    p = post_office()

    @with_console(p.app.service())
    async def _(console):
        await p.stuck(console, "a")
        hold = console.nodes["post"].cluster.hold
        await hold.store_copy()
        hold.released.clear()
        async with console.signed_in("ada") as ada:
            page = (await ada.get("/console/jobs?service=post&run=a")).text
            assert ("and is held" in page, "<code>ropewalk resume</code>" in page) == (True, True)
            form = form_of((await ada.get("/console/act/retry-workflow?service=post&run=a")).text) | {"why": "try"}
            sent = await ada.post("/console/act/retry-workflow", data=form)
            assert "The data is held, so no job" in (await ada.get(sent.headers["location"])).text
        (await console.http.post("/cluster/resume", json={})).raise_for_status()
        await console.until("/actions", lambda data: data["actions"][0]["result"] == "The held data was resumed.")


def test_an_early_answer_is_listed_at_its_wait_and_an_undo_counts_its_tries():
    journal = [
        Happened(1, "", What.STARTED),
        Happened(2, "approval", What.ANSWERED),
        Happened(3, "quote", What.DONE),
        Happened(4, "approval", What.WAITING),
        Happened(5, "ship", What.REFUSED),
        Happened(6, "quote", What.UNDO_FAILED, why="Failed 2 times: OSError"),
    ]
    steps = steps_of(journal)
    assert [each.name for each in steps] == ["quote", "approval", "ship", "undo quote"]
    assert (steps[1].state, steps[-1].failure_count) == ("answered", 2)


def test_a_session_that_expires_ends_the_live_page_and_its_open_form_changes_nothing(monkeypatch):
    p = post_office()

    @with_console(p.app.service())
    async def _(console):
        def story(page):
            visit(page, console, "jobs?service=post&run=a")
            open_form(page, "poll", "Retry from here…")
            monkeypatch.setattr("ropewalk.console.access.now_ns", lambda: now_ns() + (SESSION_S + 1) * 10**9)
            sees(page, "You are signed out")
            type_text(page, "too late")
            press(page, "Enter")
            arrive(page, "document.querySelector('h1').textContent === 'Sign in'")

        await p.stuck(console, "a")
        await as_admin(console, story)
        assert p.calls["a", "poll 0"] == 1


def test_the_console_works_behind_nginx_under_a_prefix(tmp_path):
    p, [port] = post_office(), claim_ports(1)
    public = f"http://127.0.0.1:{port}/seats"

    async def main():
        async with consoled(p.app.service(), public_url=public) as console:
            temporary = "".join(
                f"{each}_temp_path {each};" for each in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
            )
            upstream, location = (from_guide(each, urlsplit(console.url).port) for each in ("upstream", "location"))
            (tmp_path / "nginx.conf").write_text(
                f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {temporary} gzip on; "
                f"{upstream} server {{ listen 127.0.0.1:{port}; {location} }} }}"
            )
            await p.stuck(console, "a")
            with subprocess.Popen(
                ["nginx", "-p", tmp_path, "-e", "stderr", "-c", "nginx.conf"], cwd=tmp_path
            ) as nginx:
                try:
                    await asyncio.to_thread(story, await console.invited("ada", "admin"))
                finally:
                    nginx.kill()

    def story(link):
        until_sync(lambda: is_up(f"{public}/health"))
        with opened(link) as page:
            click(page, "Sign in", "main button")
            click(page, "Workflow a is stuck")
            open_form(page, "poll#3", "Retry from here…")
            p.rates["postage"] = 1
            type_text(page, "rates are in")
            press(page, "Enter")
            arrive(
                page,
                "live.textContent === 'Live' && document.querySelector('#head .state').textContent === 'completed'",
            )
            assert page.run("location.href").startswith(f"{public}/console/jobs?")

    asyncio.run(main())
