"""The book's bad deploy in a real browser: see it, find its line, roll back, and retry.

With REWRITE=1 it also draws the chapter's pictures, if they are out of date.
"""

import os
import time
from contextlib import contextmanager

from tests.cli.running import ROOT, ropewalk, running
from tests.console.consoles import JSON
from tests.console.pictures import check_picture
from tests.console.test_browser import arrive, check, press, show
from tests.manual.page_edits import edited
from tests.manual.test_docs import FENCE
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync
from tests.systems.logistics.map.browser import opened

BLOCKS = [body for _, _, body in FENCE.findall((ROOT / "docs/book/migrations.md").read_text())]
GOOD, HELD_UP = range(1, 46), range(46, 61)


def click(page, text):
    page.run(f"[...document.querySelectorAll('main a')].find((each) => each.text.includes({text!r})).click()")


def sees(page, selector, *texts):
    arrive(page, f"{[*texts]}.every((text) => document.querySelector({selector!r}).innerText.includes(text))")


def place(http, ids):
    for id_ in ids:
        http.post("/commands/place", json={"id": id_, "address": {"city": "Oslo"}}).raise_for_status()
        if os.environ.get("REWRITE"):
            # The pictures' charts need some history.
            time.sleep(id_ % 11 / 7)


def shipments(http, ids):
    return {http.post("/queries/order", json={"id": id_}).json()["answer"]["shipments"] for id_ in ids}


def test_a_bad_deploy_is_seen_traced_rolled_back_and_every_order_ships_once(tmp_path, monkeypatch):
    @contextmanager
    def deployed(release):
        monkeypatch.setenv("ROPEWALK_RELEASE", release)
        with running("serve", "shop:app", "--engine", "sqlite:data", folder=tmp_path) as node:
            with httpx.Client(base_url=node.url) as http:
                yield node.url, http
            assert node.stop() == 0

    (tmp_path / "shop.py").write_text(BLOCKS[0])
    with opened("data:,") as page:
        with deployed("v1") as (url, http):
            show(page, ropewalk("console", "invite", "Ada", "--role", "operator", "--url", url).stdout.strip())
            page.run("document.querySelector('main button').click()")
            sees(page, "main", "Nothing needs you", "Release v1")
            place(http, GOOD)
            until_sync(lambda: shipments(http, GOOD) == {1})

        (tmp_path / "shop.py").write_text(edited(BLOCKS[0], next(each for each in BLOCKS if "@@\n" in each)))
        with deployed("v2") as (url, http):
            show(page, f"{url}/console")
            place(http, HELD_UP)
            sees(page, "#now", "print_label keeps raising KeyError", "deploy of v2", "15 runs of fulfil")
            sees(page, "#happened", "Deployed shop v2")
            assert page.run("document.querySelector('.chart line.deploy').textContent") == "deploy v2"
            check_picture(page, "bad-deploy", height=800)
            click(page, "keeps raising")
            sees(page, ".source .failing mark", 'address["zip"]')
            check_picture(page, "error", height=760)
            for address in page.run("location.href"), f"{url}/console":
                check(page, address)

            page.run("document.getElementById('find').focus()")
            page.ask("Input.insertText", text="order 53")
            press(page, "Enter")
            sees(page, "#found", "Order 53", "send_receipt:53", "fulfil:53", "KeyError")
            click(page, "fulfil:53")
            sees(page, "#head", "It waits for an operator to retry it.")
            traces = http.get("/console/traces", headers=JSON).json()
            failed = next(each["trace"] for each in traces if each["failed"] == "KeyError")
            show(page, f"{url}/console/traces/{failed}")
            sees(page, "#spans", "POST /commands/place", "step fulfil.print_label", "internal steps")
            assert shipments(http, HELD_UP) == {0}

        (tmp_path / "shop.py").write_text(BLOCKS[0])
        with deployed("v1") as (url, http):
            show(page, f"{url}/console")
            sees(page, "main", "Rolled shop back to v1", "15 runs of fulfil are stuck")
            click(page, "Retry all")
            arrive(page, "document.activeElement.id === 'why'")
            page.ask("Input.insertText", text="rolled back")
            press(page, "Enter")
            sees(page, ".told", "15")
            until_sync(lambda: http.get("/workflows?state=completed").text.count("fulfil:") == 60)
            assert shipments(http, [*GOOD, *HELD_UP]) == {1}
