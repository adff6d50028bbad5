"""A connected process reads the store of a real `ropewalk serve`, and gets only what that would answer."""

import decimal
import logging
import os
import shutil
import signal
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Event

import pytest
from msgspec.structs import replace

from ropewalk import AtLeast, Refuse
from ropewalk.access import create_access_folders
from ropewalk.access.limits import CONFIRMED_FOR_S
from ropewalk.app.node.local_reads.protocol import address_of
from ropewalk.app.node.local_reads.reader import Pace
from ropewalk.app.state_machine.query_runner import QueryRunner
from ropewalk.errors import Failed, NotAccepted, Rejected
from ropewalk.host.ports import claim_ports
from tests import patient_httpx as httpx
from tests.app.node.local_reads import tallies
from tests.app.node.local_reads.tallies import app, put, value_of, whoami
from tests.cli.running import ROOT, ropewalk, running
from tests.preloaded import Forked
from tests.waiting import pause_thread, until_sync

APP = f"{tallies.__name__}:app"
SMALL_STORE = "--with", f"{tallies.__name__}:with_small_store"

O_PATH = 0o10000000
"""Portable builds of Python lack `os.O_PATH`."""

EAGER = Pace(reads=1, busy_s=3_600, idle_s=3_600, renew_s=0.02, again_s=0, declined_s=0)
UNWATCHED = replace(EAGER, renew_s=3_600, permit_s=3_600)
"""No renewal tells this reader that its session has ended, so each read must find that out itself."""


@contextmanager
def connected(url, pace=EAGER, **options):
    with app.connect(url, **options) as connection:
        connection.local_reader.pace = pace
        yield connection.local_reader


def attach(reader):
    """Begin a new session, and return it."""
    reader.close()
    until_sync(lambda: whoami.call_sync()[1] == os.getpid(), limit_s=20)
    return reader.session


def wait_until_declined(caplog, reason):
    def is_declined():
        assert whoami.call_sync()[1] != os.getpid()
        return reason in caplog.text

    caplog.clear()
    with caplog.at_level(logging.DEBUG, "ropewalk"):
        until_sync(is_declined)


def rings_of(pid):
    descriptors = []
    for each in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            descriptors += [each] * ("ropewalk changes" in os.readlink(each))
    return descriptors


@contextmanager
def serving_at(port, folder, *words, **environment):
    """Serve on a port that a later node can take over."""
    words = "serve", APP, "--engine", f"sqlite:{folder}", "--port", str(port), "--json", *words
    reading, writing = os.pipe()
    with open(reading) as lines, ExitStack() as stack:
        with open(writing, "wb"):
            node = stack.enter_context(Forked(words, ROOT, [0, writing, 2], environment=os.environ | environment))
        try:
            assert lines.readline()
            yield node
        finally:
            node.kill()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with running("serve", APP, "--engine", f"sqlite:{tmp_path_factory.mktemp('data')}") as service:
        yield service


class Keys:
    """The access control of a node at `url`."""

    def __init__(self, folder, url):
        self.paths, self.url, self.ca = create_access_folders(folder, ["127.0.0.1"]), url, folder / "ca.pem"
        self.admin = Path(self.paths.admin_key).read_text().strip()

    def post(self, path, **body):
        headers = {"Authorization": f"Bearer {self.admin}"}
        with httpx.Client(verify=ssl.create_default_context(cafile=self.ca), headers=headers) as client:
            return client.post(self.url + path, json=body).raise_for_status().json()

    def create(self, name, **rights):
        return self.post("/access/keys", name=name, roles=["client"], **rights)["key"]


def test_no_read_is_stale_while_the_node_is_killed_restored_and_deployed(tmp_path, caplog):
    [port], data, has_ended = claim_ports(1), tmp_path / "data", Event()
    url, floors = f"http://127.0.0.1:{port}", [(0, 1)]

    def write(value, release=1):
        put.call_sync(["ada"], value)
        floors.append((value, release))
        assert value_of.call_sync("ada")[:2] == (value, release)

    def read_for_ever():
        local = 0
        while not has_ended.is_set():
            known = len(floors)
            with suppress(NotAccepted):
                value, release, pid = value_of.call_sync("ada")
                assert (value, release) >= min(floors[known - 1 :])
                local += pid == os.getpid()
            pause_thread()
        return local

    with connected(url, UNWATCHED) as reader, ThreadPoolExecutor() as pool, ExitStack() as stack:
        node = stack.enter_context(serving_at(port, data))
        write(1)
        assert ropewalk("backup", str(tmp_path / "backup"), "--url", url).returncode == 0
        readers = [pool.submit(read_for_ever) for _ in range(2)]
        stack.callback(has_ended.set)
        attach(reader)
        for value in range(2, 50):
            write(value)

        node.kill()
        node.wait()
        node = stack.enter_context(serving_at(port, data))
        write(50)
        attach(reader)
        write(51)

        node.kill()
        node.wait()
        floors.append((1, 1))
        shutil.rmtree(data)
        assert ropewalk("restore", str(tmp_path / "backup"), "--engine", f"sqlite:{data}").returncode == 0
        node = stack.enter_context(serving_at(port, data))
        assert value_of.call_sync("ada")[0] == 1
        assert ropewalk("resume", "--url", url).returncode == 0
        write(60)
        attach(reader)
        write(61)

        node.send_signal(signal.SIGTERM)
        node.wait()
        stack.enter_context(serving_at(port, data, TALLIES_RELEASE="2"))
        write(70, release=2)
        reader.close()
        wait_until_declined(caplog, "may differ from the node's")
        has_ended.set()
        assert sum(each.result() for each in readers)


def test_no_read_is_unauthorized_while_keys_are_limited_changed_and_revoked(tmp_path, caplog):
    [port] = claim_ports(1)
    keys = Keys(tmp_path / "access", f"https://127.0.0.1:{port}")
    with serving_at(port, tmp_path / "data", "--access", str(keys.paths.node)):
        keys.post("/commands/put", names=["ada", "ben"], value=1)
        with connected(keys.url, UNWATCHED, api_key=keys.create("ada", only={"tally": "ada"}), ca=keys.ca) as reader:

            def is_local():
                reader.close()
                return until_sync(lambda: value_of.call_sync("ada") and reader.session) and value_of.call_sync("ada")

            until_sync(lambda: is_local()[2] == os.getpid())
            for forbidden in lambda: value_of.call_sync("ben"), tallies.values.call_sync, tallies.audit.call_sync:
                with pytest.raises(Refuse, match=r"limited to|needs the permission"):
                    forbidden()
        with connected(keys.url, UNWATCHED, api_key=keys.create("web"), ca=keys.ca) as reader:
            attach(reader)
            assert whoami.call_sync()[0] == "key:web"
            with pytest.raises(Refuse, match="needs the permission"):
                tallies.audit.call_sync()
            assert attach(reader)._permit.for_s < time.monotonic() + CONFIRMED_FOR_S
            keys.post("/access/callers/key:web/revoke")
            with pytest.raises(Rejected, match="revoked"):
                value_of.call_sync("ada")
        for key in keys.create("counted", rate=10_000), "":
            with connected(keys.url, api_key=key, ca=keys.ca):
                wait_until_declined(caplog, "must check each")


def test_threads_see_whole_and_current_commands_through_compactions_until_a_split(tmp_path):
    names, acknowledged, has_ended = [f"n{each}" for each in range(40)], [0], Event()

    def read_for_ever():
        local = 0
        while not has_ended.is_set():
            floor = acknowledged[-1]
            [value], pid = tallies.values.call_sync()
            assert value >= floor
            local += pid == os.getpid()
        return local

    def write(values):
        for value in values:
            put.call_sync([*names, f"x{value}", *[f"x{each}" for each in range(1, value)]], value, "-" * 100)
            acknowledged.append(value)
            assert value_of.call_sync("n7")[0] == value

    words = "--engine", f"sqlite:{tmp_path}", *SMALL_STORE
    with running("serve", APP, *words) as service, connected(service.url, UNWATCHED) as reader:
        put.call_sync(names, 0)
        session = attach(reader)
        with ThreadPoolExecutor() as pool:
            readers = [pool.submit(read_for_ever) for _ in range(2)]
            try:
                write(range(1, 40))
            finally:
                has_ended.set()
        assert sum(each.result() for each in readers)
        assert session._store._runs
        assert whoami.call_sync()[1] == os.getpid()
        assert ropewalk("split", "--url", service.url, "--partitions", "2").returncode == 0
        write([40])
        assert whoami.call_sync()[1] != os.getpid()


def test_a_reader_shares_the_ring_of_optimistic_workers(tmp_path):
    words = "--engine", f"sqlite:{tmp_path}", "--workers", "2", "--optimistic"
    with running("serve", APP, *words) as service, connected(service.url) as reader:
        put.call_sync(["ada"], 0)
        attach(reader)
        for value in range(20):
            put.call_sync(["ada"], value)
            assert value_of.call_sync("ada")[0] == value
        assert service.stop() == 0


def test_a_purge_empties_the_ring_and_the_copy_and_a_node_without_readers_has_no_ring(tmp_path):
    with running("serve", APP, "--engine", f"sqlite:{tmp_path}") as service:
        pid = service.process.pid
        with connected(service.url) as reader:
            put.call_sync(["ben"], 1)
            assert not rings_of(pid)
            session = attach(reader)
            put.call_sync(["ada"], 1, "a secret")
            assert value_of.call_sync("ada")[0] == 1
            ring = session._ring._data
            tallies.remove.call_sync("ada")
            assert b"a secret" in ring[:65_536]
            assert ropewalk("purge", "--before", "now", "--url", service.url).returncode == 0
            assert b"a secret" not in ring[:]
            until_sync(lambda: reader.session is not session and not session._store._memtable.rows)
        until_sync(lambda: not rings_of(pid))


def test_the_node_answers_what_is_unusual(node):
    with connected(node.url) as reader:
        put.call_sync(["zero"], 0)
        attach(reader)
        with pytest.raises(Refuse, match="nobody"):
            value_of.call_sync("nobody")
        with pytest.raises(Failed, match="ZeroDivisionError"):
            tallies.share_of.call_sync("zero")
        assert (
            tallies.limited.call_sync()
            == tallies.report.call_sync()
            == tallies.home.call_sync()[1]
            == node.process.pid
        )
        token = put.call_with_token_sync(["zero"], 0)[1]
        assert value_of.using(level=AtLeast(token)).call_sync("zero")[2] == node.process.pid


def test_a_local_read_has_the_token_of_its_state_and_counts_in_the_nodes_metrics(node):
    def count():
        lines = httpx.get(f"{node.url}/metrics").text.splitlines()
        return sum(float(each.split()[-1]) for each in lines if '"has_pass"' in each and '"returned"' in each)

    with connected(node.url) as reader:
        attach(reader)
        before, written = count(), tallies.admit.call_with_token_sync("ada", 3_600)[1]
        for _ in range(5):
            (has_pass, _), token = tallies.has_pass.call_with_token_sync("ada")
            assert has_pass
            assert token.at("tallies/0") >= written.at("tallies/0") > 0
    until_sync(lambda: count() == before + 5)


def test_an_expired_row_is_absent(node):
    with connected(node.url) as reader:
        attach(reader)
        tallies.admit.call_sync("brief", 0.05)
        until_sync(lambda: tallies.has_pass.call_sync("brief") == (False, os.getpid()))


def test_a_query_sees_nothing_of_its_callers_context(node):
    with connected(node.url) as reader, decimal.localcontext(prec=3):
        attach(reader)
        result = until_sync(lambda: (each := tallies.third.call_sync())[1] == os.getpid() and each)
    assert result[0] == decimal.Decimal(1) / 3


def test_the_exception_of_a_signal_handler_reaches_the_caller(node, monkeypatch):
    def interrupted(*_):
        monkeypatch.undo()
        raise SystemExit

    with connected(node.url, UNWATCHED) as reader:
        attach(reader)
        monkeypatch.setattr(QueryRunner, "_run", interrupted)
        with pytest.raises(SystemExit):
            whoami.call_sync()


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
def test_a_forked_process_drops_its_parents_copy_and_gets_its_own(node):
    with connected(node.url) as reader:
        put.call_sync(["child"], 1)
        session = attach(reader)
        if not (child := os.fork()):
            code = 1
            try:
                assert reader.session is None
                assert not session._store._memtable.rows
                attach(reader)
                put.call_sync(["child"], 2)
                code = value_of.call_sync("child")[0] != 2
            finally:
                os._exit(code)
        assert os.waitpid(child, 0)[1] == 0
        assert value_of.call_sync("child")[0] == 2
        assert reader.session is session


def test_a_session_ends_when_the_node_assigns_to_a_name_in_a_query(node):
    with connected(node.url) as reader:
        attach(reader)
        assert tallies.unit.call_sync()[0] == 1
        tallies.set_unit.call_sync(2)
        assert tallies.unit.call_sync() == (2, node.process.pid)
        tallies.set_unit.call_sync(1)


def test_a_process_with_another_release_name_uses_the_node(node, monkeypatch, caplog):
    monkeypatch.setenv("ROPEWALK_RELEASE", "web")
    with connected(node.url):
        wait_until_declined(caplog, "may differ from the node's")


@pytest.mark.parametrize("proof", ["nothing", "another folder", "only the path"])
def test_a_process_that_does_not_open_the_folder_gets_no_data(node, proof, tmp_path):
    with socket.socket(socket.AF_UNIX) as connection, ExitStack() as stack:
        connection.connect(address_of("tallies", httpx.URL(node.url).port, ""))
        folder, descriptors = connection.recv(4_096), []
        if proof != "nothing":
            descriptors.append(os.open(*((folder, O_PATH) if proof == "only the path" else (tmp_path, os.O_RDONLY))))
            stack.callback(os.close, descriptors[0])
        socket.send_fds(connection, [b"\0"], descriptors)
        assert socket.recv_fds(connection, 1, 2)[:2] == (b"", [])


def test_a_choice_of_urls_or_of_keys_leaves_all_reads_to_the_nodes(node):
    with app.connect(node.url, "http://127.0.0.1:1") as several, app.connect(node.url, api_key=str) as changing:
        assert several.local_reader is changing.local_reader is None
