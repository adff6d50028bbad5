"""Hosts of one run: each has a network that can be cut off, and a disk that can be full, and none is left behind."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from socket import AF_INET, SOCK_DGRAM, socket
from time import monotonic

import pytest

from ropewalk.errors import Rejected
from ropewalk.testing.cluster.hosts import CLIENTS, Disk, Hosts, begin_apart, shares_of
from tests.harness.requirements import require_namespaces

PATIENCE_S = 60.0

Ways = set[tuple[int, int]]


def test_packets_are_lost_on_the_ways_that_are_cut_and_on_no_other(tmp_path: Path) -> None:
    assert apart("ways_are_cut", tmp_path) == "done\n"


def test_packets_between_distant_hosts_take_their_time(tmp_path: Path) -> None:
    require_namespaces(with_delays=True)
    assert apart("hosts_are_distant", tmp_path) == "done\n"


def test_only_places_that_can_be_so_far_apart_are_taken() -> None:
    assert [*shares_of([30, 60, 80])] == [2.5, 12.5, 27.5]
    assert [*shares_of([30, 60, 90])] == [0, 15, 30]
    for wrong in ([30, 60, 91], [30, 60], [1, 1, 1, 1], [700, 700, 1_001], [float("nan")] * 3, [-1, 1, 1]):
        with pytest.raises(Rejected, match="Three regions can't be"):
            shares_of(wrong)


def test_a_disk_is_full_for_a_while(tmp_path: Path) -> None:
    assert apart("disk_is_full", tmp_path) == "done\n"
    assert [*tmp_path.iterdir()] == [], "nobody else has seen it"


def test_who_is_on_a_host_ends_with_the_run_though_it_is_stopped(tmp_path: Path) -> None:
    # What it prints is read until nobody has its output open any more.
    assert apart("run_is_killed", tmp_path, code=-signal.SIGKILL) == "begins\n"


def apart(name: str, folder: Path, *, code: int = 0) -> str:
    """Run a function of this module in a process with a network and mounts of its own; return what it prints."""
    require_namespaces()
    command = [sys.executable, "-m", "tests.testing.cluster.test_hosts", name, str(folder)]
    done = subprocess.run(
        command, preexec_fn=begin_apart(), stdout=subprocess.PIPE, text=True, check=False, timeout=PATIENCE_S
    )
    assert done.returncode == code
    return done.stdout


def ways_are_cut(_: Path) -> None:
    hosts = Hosts(3)
    places = [CLIENTS, 0, 1, 2]
    with ExitStack() as stack:
        sockets = {}
        for place in places:
            with hosts.visiting(place):
                sockets[place] = stack.enter_context(socket(AF_INET, SOCK_DGRAM))
            sockets[place].bind((hosts.address_of(place), 7_000))
            sockets[place].settimeout(PATIENCE_S)
        ways = {(sender, receiver) for sender in places for receiver in places if sender != receiver}

        def send(text: str) -> None:
            for sender, receiver in ways:
                sockets[sender].sendto(f"{text} {sender}".encode(), (hosts.address_of(receiver), 7_000))

        def lost() -> Ways:
            """Send packets, and others behind them when nothing is cut any more: none overtakes another."""
            send("first")
            hosts.join_all()
            send("last")
            arrived: Ways = set()
            for receiver in places:
                still = {sender for sender, other in ways if other == receiver}
                while still:
                    text, sender = sockets[receiver].recv(100).decode().split()
                    if text == "first":
                        arrived.add((int(sender), receiver))
                    else:
                        still.remove(int(sender))
            return ways - arrived

        assert lost() == set()
        hosts.cut([0], [1, CLIENTS])
        assert lost() == {(0, 1), (0, CLIENTS)}
        hosts.cut([CLIENTS, 0, 1, 2], [2])
        assert lost() == {(CLIENTS, 2), (0, 2), (1, 2)}
        assert lost() == set(), "what was joined stays joined"
    hosts.close()
    sys.stdout.write("done\n")


def hosts_are_distant(_: Path) -> None:
    hosts = Hosts(3, apart_ms=[30, 60, 80])
    with ExitStack() as stack:
        sockets = {}
        for place in (0, 1, 2):
            with hosts.visiting(place):
                sockets[place] = stack.enter_context(socket(AF_INET, SOCK_DGRAM))
            sockets[place].bind((hosts.address_of(place), 7_000))
            sockets[place].settimeout(PATIENCE_S)
        for sender, receiver, apart_ms in ((0, 1, 30), (0, 2, 60), (1, 2, 80)):
            began_s = monotonic()
            for number in range(100):
                sockets[sender].sendto(b"%d" % number, (hosts.address_of(receiver), 7_000))
            assert [sockets[receiver].recv(100) for _ in range(100)] == [b"%d" % number for number in range(100)]
            sockets[receiver].sendto(b"back", (hosts.address_of(sender), 7_000))
            assert sockets[sender].recv(100) == b"back"
            assert monotonic() - began_s >= apart_ms / 1_000
    hosts.close()
    sys.stdout.write("done\n")


def disk_is_full(folder: Path) -> None:
    disk = Disk(folder / "disk", size_bytes=10_000_000)
    (folder / "disk" / "kept").write_bytes(bytes(1_000_000))
    disk.fill()
    with pytest.raises(OSError, match="No space left"):
        (folder / "disk" / "new").write_bytes(bytes(1_000_000))
    disk.free()
    (folder / "disk" / "new").write_bytes(bytes(1_000_000))
    assert (folder / "disk" / "kept").read_bytes() == bytes(1_000_000)
    disk.close()
    (folder / "disk").rmdir()
    sys.stdout.write("done\n")


def run_is_killed(_: Path) -> None:
    sys.stdout.write("begins\n")
    sys.stdout.flush()
    hosts = Hosts(1)
    child = subprocess.Popen([sys.executable, "-c", "import signal; signal.pause()"], preexec_fn=hosts.entering(0))
    child.send_signal(signal.SIGSTOP)
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    globals()[sys.argv[1]](Path(sys.argv[2]))
