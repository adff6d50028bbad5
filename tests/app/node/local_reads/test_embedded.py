"""A worker that shares a node reads its leader's store, until it takes over."""

import os
import subprocess
import sys
from typing import Annotated

import pytest
from msgspec import Struct

from ropewalk import App, Refuse
from ropewalk.access import Caller
from ropewalk.app import Encoded
from ropewalk.app.node.local_reads.offers import address_in
from tests.app.node.local_reads import tallies
from tests.app.node.local_reads.tallies import app, put, value_of, whoami
from tests.app.node.local_reads.test_connected import UNWATCHED, attach
from tests.cli.running import ROOT

LEADER = f"""
import sys
from {tallies.__name__} import app
with app.open(sys.argv[1]):
    print(flush=True)
    sys.stdin.read()
"""


def test_a_worker_reads_locally_as_its_caller_until_it_takes_over(tmp_path):
    command = [sys.executable, "-c", LEADER, engine := f"sqlite:{tmp_path}"]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as leader:
        assert leader.stdout.readline()
        with app.open(engine):
            reader = app._backend.local_reader
            reader.pace = UNWATCHED
            attach(reader)
            put.call_sync(["ada"], 1)
            assert value_of.call_sync("ada") == (1, 1, os.getpid())
            assert whoami.using(caller=Caller("ben", ("client",))).call_sync() == ("ben", os.getpid())
            with pytest.raises(Refuse, match="limited to"):
                value_of.using(caller=Caller("ben", ("client",), {"tally": "ben"})).call_sync("ada")
            leader.kill()
            put.call_sync(["ada"], 2)
            assert value_of.call_sync("ada")[0] == 2


class Patient(Struct):
    id: str
    name: Annotated[str, Encoded(lambda data: data[::-1], lambda data: data[::-1])]


def test_an_app_with_an_encoded_field_offers_no_copy(tmp_path):
    def is_offered(app):
        with app.open(f"sqlite:{tmp_path / app.name}"), open("/proc/net/unix") as sockets:
            return address_in(tmp_path / app.name, app.name)[1:] in sockets.read()

    clinic = App("clinic")
    clinic.table(Patient)
    assert (is_offered(app), is_offered(clinic)) == (True, False)
