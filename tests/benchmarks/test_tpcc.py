"""The example that is derived from TPC-C, its workload, and its peer on PostgreSQL."""

import json
import re
import tempfile
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from benchmarks.measures import QUICK, Setting
from benchmarks.rows.tpcc import path_of, populate, populated_peers, serving
from examples.wholesale import app, population, transactions
from examples.wholesale.workload import Size, last_name, random_call
from ropewalk.advice.measurement.postgresql import installed
from ropewalk.net.unix_sockets import SHORT_TEMPORARY_FOLDER
from tests.harness.requirements import require
from tests.support import patient_httpx as httpx


def outcome(response):
    if response.status_code != 200:
        return response.status_code, None
    body = json.loads(re.sub(r'"\d{4}-\d\d-\d\dT[^"]+"', '"a time"', response.text))
    return 200, body.get("reply", body.get("answer", body)) if isinstance(body, dict) else body


def test_the_app_and_its_peer_give_the_same_answers():
    require("initdb")
    size, random = Size(2, customers=10, items=40), Random(2)
    calls = [random_call(random, size) for _ in range(300)]
    lines = [{"item": item, "supplier": 2, "quantity": 3} for item in (1, 0)]
    calls.insert(0, ("new_order", {"warehouse": 1, "district": 1, "customer": 1, "lines": lines}))
    with (
        tempfile.TemporaryDirectory(dir=SHORT_TEMPORARY_FOLDER) as folder,
        serving(Path(folder) / "app") as server,
        populated_peers(Setting(QUICK, Path(folder), print), size, installed(), workers=(1,)) as ([peer], database),
        httpx.Client() as client,
    ):
        populate(server, size)
        servers = server, peer
        # The last twenty are retries.
        for key, (name, body) in [*enumerate(calls), *enumerate(calls[:20])]:
            headers = {"Idempotency-Key": f'"{key}"'}
            ours, peers = (client.post(each.url + path_of(name), json=body, headers=headers) for each in servers)
            assert outcome(ours) == outcome(peers), (name, body)
            assert ours.status_code == (404 if "lines" in body and body["lines"][-1]["item"] == 0 else 200)
        [(orders,)] = database.execute("SELECT count(*) FROM orders")
        assert servers[0].post("/queries/audit", {})["answer"] == orders > 300
        assert database.execute("TABLE broken_conditions").fetchall() == []
        database.execute("DELETE FROM history WHERE number = 2; DELETE FROM order_lines WHERE number = 7")
        assert len(database.execute("TABLE broken_conditions").fetchall()) == 4


def test_the_invariants_notice_a_delivery_that_skips_its_lines(monkeypatch):
    size = Size(1, customers=4, items=5)
    with app.test():
        for part in range(len(population.parts(size))):
            population.populate.call_sync(size, part)
        assert transactions.delivery.call_sync(1, 7) == dict.fromkeys(range(1, 11), 3)
        monkeypatch.setattr(app, "now", lambda: None)
        with pytest.raises(AssertionError, match="condition 7"):
            transactions.delivery.call_sync(1, 7)


def test_the_workload_has_the_shares_of_the_specification():
    random = Random(1)
    calls = [random_call(random, Size(3)) for _ in range(20_000)]
    orders, payments = ([body for name, body in calls if name == kind] for kind in ("new_order", "payment"))

    def percent(claims):
        return round(100 * sum(claims) / len(claims))

    assert sorted(count / 200 for count in Counter(name for name, _ in calls).values()) == pytest.approx(
        [4, 4, 4, 43, 45], abs=1
    )
    assert percent([order["lines"][-1]["item"] == 0 for order in orders]) == 1
    assert percent([line["supplier"] != order["warehouse"] for order in orders for line in order["lines"]]) == 1
    assert 14 <= percent([each["customer_warehouse"] != each["warehouse"] for each in payments]) <= 16
    assert 57 <= percent([isinstance(each["customer"], str) for each in payments]) <= 63
    assert last_name(371) == "PRICALLYOUGHT"
