"""The tutorial's four stages, on the example under gunicorn. Buyers keep ordering while the table is frozen."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from tests.app.callables.frameworks.conftest import EXAMPLE
from tests.cli.running import ROOT, running
from tests.support.waiting import until_sync


def test_a_shop_adopts_ropewalk_and_leaves_without_losing_an_order_or_a_unit(project, tmp_path):
    sql, accepted, wait = project.sql, [], partial(until_sync, every_s=0.05)

    def link(module, *words, **variables):
        return project.python("-m", "ropewalk", "link", f"shop.{module}:app", project.url, *words, **variables)

    def serve(module, *words, **variables):
        words = f"shop.{module}:app", "--engine", f"sqlite:{tmp_path}/data", "--link", project.url, *words
        return running("serve", *words, environment=project.environment | variables, folder=EXAMPLE)

    def buy(web, sku="rope"):
        if (response := web.post(f"/buy/{sku}")).is_success:
            accepted.append(response.json()["order"])
        return response.is_success

    def is_settled():
        return not sql("SELECT id FROM shop_order WHERE status = 'pending'")

    project.python("manage.py", "migrate")
    sql("INSERT INTO shop_stock VALUES ('rope', 100000), ('knot', 1)")

    link("tasks")
    with project.gunicorn("shop.wsgi", STAGE="jobs") as web:
        assert buy(web)
        assert not is_settled()
        with serve("tasks") as node:
            assert buy(web)
            wait(is_settled)
            assert node.stop() == 0

    link("inventory")
    with (
        ThreadPoolExecutor(4) as buyers,
        serve("inventory") as node,
        project.gunicorn("shop.wsgi", "-kgevent", STAGE="followed", ROPEWALK_URL=node.url) as web,
    ):
        sql("UPDATE shop_stock SET units = 3 WHERE sku = 'knot'")
        wait(lambda: web.get("/stock/knot").text == '{"units": 3}')
        refused = [buyers.submit(until_sync, lambda: not buy(web)) for _ in range(4)]
        wait(lambda: len(accepted) > 10)
        sql((EXAMPLE / "freeze.sql").read_text())
        assert all(each.result() for each in refused)
        wait(lambda: json.loads(link("inventory", "--status", "--json"))["changes"] == 0)
        assert node.stop() == 0

    with serve("inventory", "--mirror", project.url, STAGE="moved") as node, ThreadPoolExecutor(4) as buyers:
        link("inventory", STAGE="moved")
        with project.gunicorn("shop.wsgi", "-w2", "--preload", STAGE="moved", ROPEWALK_URL=node.url) as web:
            assert all(buyers.map(partial(buy, web), ["rope", "knot"] * 5))
            wait(is_settled)
            assert web.get("/stock/knot").json() == {"units": 0}

        with project.gunicorn("shop.wsgi") as web:
            assert not buy(web)
            wait(lambda: sql("SELECT to_regclass('stock')")[0][0])
            units = {"rope": 100_000 - (len(accepted) - 5), "knot": 0}
            wait(lambda: dict(sql("SELECT sku, units FROM stock")) == units)
            sql((EXAMPLE / "take_back.sql").read_text())
            assert node.stop() == 0
            link("inventory", "--remove")
            assert buy(web)

    ropes = len(accepted) - 5
    assert sql("SELECT array_agg(id ORDER BY id) FROM shop_order") == [(sorted(accepted),)]
    assert dict(sql("SELECT status, count(*) FROM shop_order GROUP BY 1")) == {"confirmed": ropes + 3, "sold_out": 2}
    assert dict(sql("SELECT * FROM shop_stock")) == {"rope": 100_000 - ropes, "knot": 0}
    assert sql("SELECT count(*) FROM shop_invoice") == [(ropes + 3,)]
    sql("DROP TABLE stock")
    assert sql("SELECT tgname FROM pg_trigger WHERE NOT tgisinternal") == []


def test_the_glue_of_all_stages_is_at_most_fifteen_lines():
    """Glue is all SQL, and each line outside the app and its test that names the app."""
    files = [each for each in EXAMPLE.rglob("*.py") if each.stem not in ("tasks", "inventory", "tests")]
    python = re.compile(
        r"^.*(?:ropewalk|ROPEWALK|shop\.tasks|shop\.inventory|\bapp\.|enqueue_in|call_sync)", re.MULTILINE
    )
    glue = [line for each in files for line in python.findall(each.read_text())]
    glue += [line for each in EXAMPLE.glob("*.sql") for line in each.read_text().splitlines() if line[:2] != "--"]
    assert 0 < len(glue) <= 15


def test_the_tutorial_quotes_the_example():
    page = (ROOT / "docs/reference/postgresql.md").read_text()
    text = page.partition("\n## Adopt Ropewalk beside Django\n")[2].partition("\n## ")[0]
    source = "".join(each.read_text() for each in EXAMPLE.rglob("*.py"))
    quoted = re.findall(r"^```py\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    assert quoted
    assert [each for each in quoted if each not in source] == []
