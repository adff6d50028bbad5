"""A seeded load of transactions on a linked PostgreSQL, while it and the app's nodes get SIGKILL.

    python -m tests.app.state_machine.followed_tables.kills --seeds 20 --engine nats --partitions 4 --accounts 11000

Each call is also a row of the table `called`, so PostgreSQL itself says which have committed. A seed fixes each
client's statements and the order of the kills, but not their timing.

Each command checks a rule across two followed tables. Each kill meets a migration, an update of all accounts, and a
job that has committed with `once_in`.
"""

import argparse
import asyncio
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from threading import Event

import psycopg

from ropewalk.advice.measurement.postgresql import USER, installed, server
from ropewalk.host.ports import claim_ports
from ropewalk.host.system import end_with_parent
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from tests.app.state_machine.followed_tables.ledger import APP, CHECKED_ACCOUNTS
from tests.cli.running import ropewalk, running
from tests.storage.postgresql.conftest import running_server
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync

CODE, AUDIT, SHIP = (
    "tests.app.state_machine.followed_tables.served_ledger:APP",
    APP.code.commands["audit"],
    APP.code.jobs["ship"],
)
CLIENTS, CUSTOMERS, BACKLOG_MAX = 4, 60, 100
SCHEMA = """
    CREATE TABLE customer (id int PRIMARY KEY, email text UNIQUE, tags text[] NOT NULL DEFAULT '{}');
    CREATE TABLE called (id text PRIMARY KEY);
    INSERT INTO customer SELECT n, n FROM generate_series(30, 700) n;
    CREATE TABLE shipped (id text);
    CREATE TABLE finished (id text);
    CREATE TABLE debit (id int PRIMARY KEY, amount int DEFAULT 0, memo varchar(9) DEFAULT '');
    CREATE TABLE credit (LIKE debit INCLUDING ALL) PARTITION BY RANGE (id);
    CREATE TABLE credit_first PARTITION OF credit FOR VALUES FROM (0) TO (1000000);
    CREATE TABLE price (LIKE debit INCLUDING ALL);
    INSERT INTO price SELECT generate_series(1, 50)"""
BULK_UPDATES = [
    "UPDATE debit SET amount = amount + 1; UPDATE credit SET amount = amount + 1",
    "LOCK debit; UPDATE debit SET amount = amount + 1; DELETE FROM credit; INSERT INTO credit TABLE debit",
    "LOCK debit; UPDATE debit SET amount = amount + 1; TRUNCATE debit; INSERT INTO debit TABLE credit",
]
HARMLESS_MIGRATIONS = [
    "ALTER TABLE credit ALTER memo TYPE varchar({})",
    "ALTER TABLE credit ALTER amount SET DEFAULT {}",
    "CREATE TABLE credit_{0} PARTITION OF credit FOR VALUES FROM (-{0}) TO (1 - {0})",
]
REWRITE = "ALTER TABLE price ALTER amount TYPE int USING amount + 1"
"""Readers don't wait for a copy, so this table is not part of the rule."""


class KillableServer:
    def __init__(self, folder):
        self.folder, [self.port] = folder, claim_ports(1)
        self.url = f"postgresql://{USER}@127.0.0.1:{self.port}/postgres"
        folder.mkdir()
        with server(folder, installed()):
            self.process = None

    def start(self):
        until_sync(self._answers, every_s=0.05)

    def _answers(self):
        # A start fails while a killed backend still has the shared memory. SIGKILL spares the page cache,
        # so -F loses nothing.
        if self.process is None or self.process.poll() is not None:
            self.process = subprocess.Popen(
                [installed() / "postgres", "-F", "-D", "data", "-k", "", "-h", "127.0.0.1", "-p", str(self.port)],
                cwd=self.folder,
                user=USER if os.geteuid() == 0 else None,
                stderr=subprocess.DEVNULL,
                preexec_fn=end_with_parent(),
            )
        with suppress(psycopg.OperationalError):
            return self("SELECT 1")

    def kill(self):
        self.process.send_signal(signal.SIGSTOP)
        for status in Path("/proc").glob("[0-9]*/status"):
            with suppress(OSError):
                if f"\nPPid:\t{self.process.pid}\n" in status.read_text():
                    os.kill(int(status.parent.name), signal.SIGKILL)
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.process.send_signal(signal.SIGQUIT)
        self.process.wait()

    def __call__(self, statement):
        with psycopg.connect(self.url, autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else None


def rent(connection, id_, customer, email=None):
    """Enqueue a command that is refused unless it sees the customer of its transaction."""
    # The tag makes it a change. The trigger skips an update that changes nothing.
    update = "UPDATE SET email = excluded.email, tags = excluded.tags"
    connection.execute(
        f"INSERT INTO customer VALUES (%s, %s, %s) ON CONFLICT (id) DO {update}", (customer, email, [id_])
    )
    connection.execute("INSERT INTO called VALUES (%s)", (id_,))
    AUDIT.enqueue_in(connection, id_, 0, customer)


def transfer(connection, id_, account):
    """Enqueue a command that is refused unless it runs between two changes."""
    connection.execute("UPDATE debit SET amount = amount + 7 WHERE id = %s", (account,))
    connection.execute("INSERT INTO called VALUES (%s)", (id_,))
    AUDIT.enqueue_in(connection, id_, 7)
    connection.execute("UPDATE credit SET amount = amount + 7 WHERE id = %s", (account,))


def transact(connection, random, ids, is_copied):
    """Run a transaction, or a savepoint inside one. Conflicts and chance roll it back."""
    with suppress(psycopg.errors.UniqueViolation, psycopg.errors.LockNotAvailable), connection.transaction():
        for _ in range(random.randint(1, 3)):
            chance, customer, other = random.random(), random.randrange(CUSTOMERS), random.randrange(CUSTOMERS)
            if chance < 0.15 and is_copied.is_set():
                transfer(connection, next(ids), customer % len(CHECKED_ACCOUNTS))
            elif chance < 0.6:
                rent(connection, next(ids), customer, str(other))
            elif chance < 0.7:
                connection.execute("DELETE FROM customer WHERE id = %s", (customer,))
            elif chance < 0.8:
                connection.execute("UPDATE customer SET id = %s WHERE id = %s", (other, customer))
            else:
                transact(connection, random, ids, is_copied)
        if random.random() < 0.2:
            raise psycopg.Rollback


def load(url, name, is_copied, has_ended):
    random, ids = Random(name), (f"{name}-{number}" for number in count())
    while not has_ended.wait(0.02):
        with (
            suppress(psycopg.OperationalError, psycopg.Rollback),
            psycopg.connect(url, autocommit=True) as connection,
        ):
            connection.execute("SET lock_timeout = 50")
            while not has_ended.wait(0.04):
                if (
                    connection.execute("SELECT count(*) FROM ropewalk_link_rentals.outbox").fetchone()[0]
                    < BACKLOG_MAX
                ):
                    transact(connection, random, ids, is_copied)


def engine_urls(kind, folder, stack):
    """Return the engine's URL for each node."""
    if kind == "sqlite":
        return [f"sqlite:{folder}/app"]
    if kind == "postgresql":
        logs = stack.enter_context(running_server())
        return [logs.url(folder / name) for name in "ab"]
    servers = LocalServers(folder / "nats", [Ports(*claim_ports(3))])
    stack.callback(servers.stop_all)
    asyncio.run(servers.start_all())
    return [
        f"nats://{servers.addresses[0]}?monitor=off&replicas=1&name={name}&folder={folder / name}" for name in "ab"
    ]


def run_seed(seed, *, engine="sqlite", partitions=4, rounds=1, accounts=300):
    """Kill each side `rounds` times, check the outcome, and return the number of calls."""
    random, is_copied, has_ended = Random(seed), Event(), Event()

    def serve(url):
        words = "--engine", url, "--partitions", str(partitions), "--link", team.url
        return stack.enter_context(running("serve", CODE, *words))

    def ask(query):
        def answered():
            return (response := http.post(f"{nodes[0].url}/queries/{query}", json={})).is_success and response

        return until_sync(answered, every_s=0.05).json()["answer"]

    def await_call(name):
        with psycopg.connect(team.url) as connection:
            rent(connection, name, -1)
        until_sync(lambda: name in ask("runs"), every_s=0.2)

    def check_directly():
        """Check the rule as a caller, and return the number of answers."""
        answers = 0
        while not has_ended.wait(0.05):
            with suppress(httpx.TransportError):
                command = http.post(f"{nodes[-1].url}/commands/audit", json={"id": ""})
                query = http.post(f"{nodes[-1].url}/queries/difference", json={})
                assert "expects" not in command.text, command.text
                assert not query.is_success or query.json()["answer"] == 0, query.text
                answers += command.is_success and query.is_success
        return answers

    def await_shipment(name):
        with psycopg.connect(team.url) as connection:
            SHIP.enqueue_in(connection, name, team.url)
        until_sync(team, f"SELECT 1 FROM shipped WHERE id = '{name}'", every_s=0.1)

    with TemporaryDirectory() as made, ExitStack() as stack, httpx.Client() as http:
        (folder := Path(made)).chmod(0o755)
        (team := KillableServer(folder / "team")).start()
        stack.callback(team.stop)
        team(SCHEMA)
        team(f"INSERT INTO debit SELECT generate_series(0, {accounts}); INSERT INTO credit TABLE debit")
        assert (linked := ropewalk("link", CODE, team.url)).returncode == 0, linked.stderr
        urls, pool = engine_urls(engine, folder, stack), stack.enter_context(ThreadPoolExecutor(CLIENTS + 1))
        stack.callback(has_ended.set)
        clients = [pool.submit(load, team.url, f"{seed}.{number}", is_copied, has_ended) for number in range(CLIENTS)]
        nodes = [serve(url) for url in urls]
        await_call("first")
        is_copied.set()
        direct = pool.submit(check_directly)
        victims = random.sample([None, *range(len(urls))] * rounds, (1 + len(urls)) * rounds)
        for number, victim in enumerate(victims):
            with suppress(psycopg.OperationalError), psycopg.connect(team.url) as long:
                rent(long, f"long-{number}", -2)
                long.execute("SELECT pg_advisory_lock(1)")
                await_shipment(f"parcel-{number}")
                changes = [
                    random.choice(HARMLESS_MIGRATIONS).format(10 + number),
                    random.choice(BULK_UPDATES),
                    REWRITE,
                ]
                for change in random.sample(changes, len(changes)):
                    team(change)
                has_ended.wait(random.random() * (1 / 3 + accounts / 5_000))
                if victim is None:
                    team.kill()
                    team.start()
                else:
                    nodes[victim].process.kill()
                    nodes[victim].process.wait()
                    nodes[victim] = serve(urls[victim])
                await_call(f"overtakes-{number}")
        has_ended.set()
        assert direct.result() > 0
        for each in clients:
            each.result()
        await_call("last")
        called = dict(team("SELECT id, 1 FROM called"))
        assert any(each.startswith("long-") for each in called)
        until_sync(lambda: len(ask("runs")) >= len(called) or http.get(f"{nodes[0].url}/aside").json()["items"])
        assert ask("runs") == called, http.get(f"{nodes[0].url}/aside").text
        assert ask("totals") == [
            team(f"SELECT sum(amount) FROM {each}")[0][0] for each in ("debit", "credit", "price")
        ]
        until_sync(lambda: len(team("SELECT DISTINCT id FROM finished")) == len(victims), every_s=0.2)
        assert team("SELECT count(*) FROM shipped") == [(len(victims),)]
        assert ask("emails") == dict(team("SELECT id::text, email FROM customer"))
        assert http.get(f"{nodes[0].url}/aside").json()["items"] == []
        return len(called)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", choices=["sqlite", "nats", "postgresql"], default="sqlite")
    for name, default in ("seed", 0), ("seeds", 1), ("partitions", 4), ("rounds", 3), ("accounts", 300):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = vars(parser.parse_args())
    for seed in range(first := options.pop("seed"), first + options.pop("seeds")):
        print(f"seed {seed}: ", end="", flush=True)  # noqa: T201
        print(f"{run_seed(seed, **options)} calls ran once, and the tables are equal")  # noqa: T201


if __name__ == "__main__":
    main()
