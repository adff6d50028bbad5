"""After a run in which a system and its mirror are killed, SQL has the totals that the system itself reports."""

import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import datetime
from threading import Event

import pytest

from ropewalk.host.ports import claim_ports
from ropewalk.systems.logistics.places.limits import VISITS_KEPT
from ropewalk.systems.logistics.places.visits import Visit, changed, ended_visits
from ropewalk.systems.payments.ach import samples
from tests.app.data_tools.sql.conftest import database, file, target  # noqa: F401
from tests.app.data_tools.test_export import run
from tests.cli.running import running
from tests.support import patient_httpx as httpx
from tests.support.preloaded import Forked
from tests.support.waiting import pause_thread, until_sync
from tests.systems.commerce.checkout.shops import GOODS, SHOP, lines, paying, shipping

# ruff: noqa: F811

CARD = "9912345678901239"


class Deployment(ExitStack):
    """A system on a fixed port, and a mirror that follows it."""

    def __init__(self, folder, target):
        super().__init__()
        self.folder = folder
        self.target = target
        self.port, self.cards_port = claim_ports(2)
        self.url = f"http://127.0.0.1:{self.port}"
        self.http = self.enter_context(httpx.Client(base_url=self.url))

    def spawn(self, *words):
        with open(os.devnull, "w") as nowhere:
            process = self.enter_context(Forked([*map(str, words)], self.folder, [0, nowhere.fileno(), 2]))
        self.callback(process.kill)
        return process

    def up(self, *words):
        self.words = words
        self.node = self.spawn("up", *words, "--engine", "sqlite:data", "--port", self.port)
        until_sync(self.is_up)

    def is_up(self):
        assert self.node.poll() is None
        with suppress(httpx.TransportError):
            return self.http.get("/health").is_success
        return False

    def ask(self, method, path, body=None, **more):
        """Repeat a request until a node answers it."""

        def attempt():
            with suppress(httpx.TransportError):
                response = self.http.request(method, path, json=body, **more)
                return response.status_code not in (409, 503, 504) and response
            return None

        response = until_sync(attempt)
        assert response.is_success, response.text
        return response.content and response.json()

    def items(self, path):
        page = self.ask("GET", path, params={"limit": 100})
        items = page["items"]
        while page.get("next"):
            page = self.ask("GET", path, params={"limit": 100, "after": page["next"]})
            items += page["items"]
        return items

    def cli(self, *words):
        done = run(*words, "--url", self.url)
        assert done.exit_code == 0, done.output

    def refresh(self, *words):
        self.cli("mirror", "--once", "--to", self.target.url, *words)

    def run_with_kills(self, step, table, check=lambda: None):
        """Call `step` with 1, 2, … while the node and the mirror are killed. Return the number of steps."""
        is_over = Event()
        # The bound keeps the data small on a slow machine.
        self.steps_max = 10

        def load():
            done = 0
            while not is_over.is_set():
                if done < self.steps_max:
                    done += 1
                    step(done)
                else:
                    pause_thread()
            return done

        def rows():
            assert not steps.done(), steps.result()
            check()
            return self.target(f"SELECT count(*) FROM {table}")

        def await_new_rows():
            before = rows()
            self.steps_max += 10
            until_sync(lambda: rows() > before)
            self.steps_max += 10

        self.refresh()
        with ThreadPoolExecutor() as pool, ExitStack() as stack:
            stack.callback(is_over.set)
            steps = pool.submit(load)
            mirror = self.spawn("mirror", "--every", 1, "--to", self.target.url, "--url", self.url)
            await_new_rows()
            self.node.kill()
            self.node.wait()
            self.up(*self.words)
            await_new_rows()
            until_sync(self.kill_if_refreshing, mirror, every_s=0.002)
            check()
        return steps.result()

    def kill_if_refreshing(self, mirror):
        if not any(self.folder.glob("ropewalk/sql/*.blobs/scratch")):
            # Without a change there is nothing to refresh.
            self.steps_max += 0.01
            return False
        mirror.kill()
        return mirror.wait()


@pytest.fixture
def system(tmp_path, target, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")
    with Deployment(tmp_path, target) as deployment:
        yield deployment


@pytest.mark.parametrize("target", ["postgresql"], indirect=True)
def test_payments_has_its_own_totals(system, target):
    system.up("payments", "--partitions", 2, "--cards-port", system.cards_port)
    for bank in samples.INSTITUTIONS:
        system.ask("POST", "/institutions", {"routing": bank.routing_number, "name": bank.name})
    for each in samples.ACCOUNTS:
        opened = {"routing": each.routing_number, "number": each.number, "name": each.name, "overdraft": True}
        system.ask("POST", "/accounts", [opened])
    for company in samples.ORIGINATORS:
        account = {"routing": company.account.routing_number, "account_number": company.account.number}
        system.ask(
            "POST", "/originators", {"company_id": company.company_identification, "name": company.name, **account}
        )
    holder = samples.SHOP.account
    system.cli("payments", "cards", "programme", holder.routing_number, CARD[:6])
    limits = "--expires", 4912, "--limit", 100, "--day-limit", 500
    system.cli("payments", "cards", "issue", holder.routing_number, holder.number, CARD, *limits)
    assert (
        run("payments", "cards", "authorise", CARD, 1, "--address", f"127.0.0.1:{system.cards_port}").exit_code == 0
    )
    for content in samples.payroll(), samples.utility(), samples.international():
        system.ask("POST", "/files", content=content)
    ids = [str(at << 64) for at in range(1, 8)]
    system.ask("POST", "/ledger/accounts", [{"id": each, "ledger": 7, "code": 1} for each in ids])

    def transfer(number):
        sides = {"debit_account_id": ids[number % 7], "credit_account_id": ids[(number + 1) % 7]}
        row = {"id": str(number), "amount": str(number), "ledger": 7, "code": 1, **sides}
        system.ask("POST", "/ledger/transfers", [row])

    def differing(side):
        return target(
            f"SELECT id FROM accounts WHERE coalesce(purpose, '') != 'shard' AND {side}s_posted != "
            f"(SELECT coalesce(sum(amount_posted), 0) FROM transfers WHERE {side}_account_id = accounts.id)"
        )

    def check():
        assert differing("debit") == []

    steps = system.run_with_kills(transfer, "transfers", check)
    # This is refused if a scheduled window has just settled all entries.
    run("payments", "ach", "settle", "--url", system.url)
    balances = "debits_pending", "debits_posted", "credits_pending", "credits_posted"
    until_sync(
        lambda: (
            not any(int(each["debits_pending"]) for each in system.items("/ledger/accounts") if each["ledger"] == 7)
        )
    )
    own = {(each["id"], *(int(each[name]) for name in balances)) for each in system.items("/ledger/accounts")}
    system.refresh("--private")
    assert set(target(f"SELECT id, {', '.join(balances)} FROM accounts")) == own
    assert differing("debit") == differing("credit") == []
    assert target("SELECT count(*) FROM transfers WHERE ledger = 7 AND purpose IS NULL") == [(steps,)]
    assert {("shard_post",), ("card_movement",)} < set(target("SELECT purpose FROM transfers"))
    deposits = {
        (each["ledger_id"], each["routing"], each["account"], each["name"]) for each in system.items("/accounts")
    }
    assert set(target("SELECT id, routing, number, name FROM accounts WHERE purpose = 'deposit'")) == deposits
    tallies = {
        (each["file"], state, tally["entries"], tally["debit_cents"] + tally["credit_cents"])
        for each in system.items("/files")
        for state, tally in each["states"].items()
        if tally["entries"]
    }
    assert set(target("SELECT file, state, count(*), sum(amount_cents) FROM ach_entries GROUP BY 1, 2")) == tallies
    assert {"posted", "returned"} <= {state for _, state, *_ in tallies}
    assert CARD not in str([target(f"SELECT * FROM {each}") for each in ("accounts", "transfers", "ach_entries")])


@pytest.mark.parametrize("target", ["sqlite"], indirect=True)
def test_commerce_has_its_own_totals(system, target):
    system.up("commerce", "--partitions", 2)
    system.ask("PUT", "/shop", SHOP)
    system.ask("POST", "/catalogue", content=GOODS.replace(",9\n", ",9000\n").replace(",2\n", ",9000\n").encode())

    def buy(number):
        body = {
            "line_items": lines(rose=1 + number % 3, pot=1),
            "fulfillment": shipping(),
            "buyer": {"email": f"buyer{number}@example.org"},
            "discounts": {"codes": ["TENTH"] * (number % 2)},
        }
        begun = system.ask("POST", "/checkout-sessions", body, headers={"idempotency-key": f"begin-{number}"})
        path = f"/checkout-sessions/{begun['id']}/complete"
        system.ask("POST", path, paying(), headers={"idempotency-key": f"pay-{number}"})

    def check():
        of_lines = "SELECT coalesce(sum(price * ordered), 0) FROM order_lines WHERE order_id = id"
        assert target(f"SELECT id FROM orders WHERE subtotal != ({of_lines})") == []

    steps = system.run_with_kills(buy, "orders", check)
    assert "example.org" not in str(target("SELECT * FROM orders"))
    until_sync(lambda: len(system.items("/orders")) == steps)
    system.refresh("--private")
    assert ("buyer1@example.org",) in target("SELECT buyer_email FROM orders")
    first, second, *_ = system.items("/orders")
    system.cli("commerce", "refund", first["payment_id"])
    system.cli("commerce", "refund", second["payment_id"], "--amount", "10.00", "--line", "rose=1")
    system.cli("commerce", "erase-buyer", first["id"])
    system.refresh("--private")
    columns = "id", "status", "total", "refunded", "unsent", "currency"
    own = {tuple(each[name] for name in columns) for each in system.items("/orders")}
    assert set(target(f"SELECT {', '.join(columns)} FROM orders")) == own
    assert target("SELECT id FROM orders WHERE total != subtotal + discount + fulfillment") == []
    assert target("SELECT id FROM orders WHERE buyer_email IS NULL") == [(first["id"],)]
    assert b"buyer1@" not in target.place.read_bytes()
    for sku in "rose", "pot":
        on_hand, price = system.ask("GET", f"/stock/{sku}")["on_hand"], system.ask("GET", f"/variants/{sku}")["price"]
        assert target(f"SELECT on_hand, price FROM stock JOIN variants USING (sku) WHERE sku = '{sku}'") == [
            (on_hand, price)
        ]
    assert target("SELECT sum(quantity) FROM order_lines") == target("SELECT sum(sold - returned) FROM stock")
    joined = "SELECT count(*) FROM orders WHERE total IN (SELECT amount FROM transfers)"
    done = run("sql", joined, "--app", "commerce", "--app", "payments", "--url", system.url)
    assert done.stdout.split()[1:] == [str(steps)], done.output


@pytest.mark.parametrize("target", ["postgresql"], indirect=True)
def test_logistics_has_its_own_totals(system, target):
    system.up("logistics", "--partitions", 2, "--arrival-partitions", 2)
    system.ask("PUT", "/geofences/depot", {"type": "Point", "coordinates": [13.4, 52.5], "metres": 500})
    epc = "urn:epc:id:sscc:4012345.{:010}".format
    event = {"type": "ObjectEvent", "action": "OBSERVE", "bizStep": "shipping", "epcList": [epc(2)]}
    event |= {"eventTime": "2026-01-01T09:00:00Z", "eventTimeZoneOffset": "+00:00"}
    document = {"type": "EPCISDocument", "schemaVersion": "2.0", "creationDate": "2026-01-01T09:00:00Z"}
    context = {"@context": ["https://ref.gs1.org/standards/epcis/epcis-context.jsonld"]}
    system.ask("POST", "/epcis/capture", {**context, **document, "epcisBody": {"eventList": [event]}})

    def deliver(number):
        place = {"lat": 52.5, "lon": 13.4, "metres": 500}
        shipment = {"epcs": [epc(number)], "device": f"van{number}", "to": place}
        system.ask("PUT", f"/shipments/s{number}", shipment | ({"stop": 0} if number == 3 else {}))
        # Every other van stays at the depot.
        for at, lat in enumerate([52.6, 52.5, 52.4][: 2 + number % 2]):
            system.ask("GET", f"/?id=van{number}&lat={lat}&lon=13.4&timestamp={1_767_258_000 + 600 * at}")

    def visits():
        return system.ask("GET", "/visits?limit=1000")["items"]

    steps = system.run_with_kills(deliver, "shipments")
    system.ask("DELETE", "/shipments/s1")
    system.ask("DELETE", "/devices/van1")
    until_sync(
        lambda: Counter(bool(each["left"]) for each in visits()) == {False: steps // 2, True: (steps - 1) // 2}
    )
    arrivals = {
        (f"s{at}", datetime.fromisoformat(until_sync(lambda at=at: system.ask("GET", f"/arrivals/s{at}")["arrived"])))
        for at in range(2, steps + 1)
    }
    until_sync(lambda: system.http.get("/arrivals/s1").status_code == 404)
    system.refresh()
    own = {(each["id"], each["device"], each["items"], each.get("stop")) for each in system.items("/shipments")}
    assert set(target("SELECT id, device, items, stop FROM shipments")) == own
    assert len(own) == steps - 1
    assert set(target("SELECT shipment_id, arrived_at FROM arrivals")) == arrivals
    own = {(each["device"], each["left"] and datetime.fromisoformat(each["left"])) for each in visits()}
    assert set(target("SELECT device, left_at FROM visits")) == own
    assert target("SELECT shipment_id, status FROM shipment_items WHERE status IS NOT NULL") == [("s2", "in_transit")]


def test_a_visit_that_only_its_geofence_still_lists_is_listed_once():
    visits = [Visit("van", f"gate{at % 2}", at, at + 1) for at in range(VISITS_KEPT + 100)]
    state = {}
    for visit in visits:
        state = {key: value for key, value in (state | dict(changed(state, [visit]))).items() if value}
    assert Counter(ended_visits(state)) == Counter(visits)


@pytest.mark.parametrize(
    ("words", "answer"),
    [
        ("clinical", "`ropewalk clinical export`"),
        ("media", "media has no SQL tables"),
        ("logistics --stages tracks", "Use a node that runs shipments or arrivals or places"),
        ("logistics --stages tracks,places", "name\nvisits\n"),
    ],
)
def test_a_node_has_only_the_tables_of_its_services(words, answer, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    with running("up", *words.split(), "--engine", "memory:") as node:
        assert answer in run("sql", ".tables", "--url", node.url).output
