"""Servers that start at the same time get different ports."""

import json
import os
import socket
import subprocess
import sys

from ropewalk.host.system import claim_port, free_ports


def in_another_process(expression, **environment):
    """Evaluate an expression among the names of `ropewalk.host.system`."""
    program = f"import json; from ropewalk.host import system; print(json.dumps(eval({expression!r}, vars(system))))"
    return json.loads(subprocess.check_output([sys.executable, "-c", program], env={**os.environ, **environment}))


def test_successive_calls_return_different_ports() -> None:
    # Random choices alone would repeat one of a thousand ports almost certainly.
    ports = [port for _ in range(10) for port in free_ports(100)]
    assert len(set(ports)) == 1_000


def test_another_process_gets_different_ports_whatever_its_temporary_folder(tmp_path) -> None:
    # Random choices alone would have about 44 ports in common.
    ours = free_ports(1_000)
    theirs = in_another_process("free_ports(1_000)", TMPDIR=str(tmp_path))
    assert len(theirs) == 1_000
    assert set(ours).isdisjoint(theirs)


def test_a_process_releases_its_ports_when_it_ends() -> None:
    theirs = in_another_process("free_ports(100)")
    # Other tests may have claimed a few by now.
    assert sum(map(claim_port, theirs)) > 50


def test_a_process_releases_its_oldest_ports() -> None:
    ours = free_ports(2_100)
    assert in_another_process(f"sum(map(claim_port, {ours[:100]}))") > 50
    assert in_another_process(f"sum(map(claim_port, {ours[100:]}))") == 0


def test_a_port_in_use_is_not_claimed() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert not claim_port(server.getsockname()[1])


def test_ports_are_found_without_the_lock_file(tmp_path) -> None:
    missing = str(tmp_path / "missing" / "ports.lock")
    assert len(in_another_process(f"globals().update(_PORT_LOCKS={missing!r}) or free_ports(3)")) == 3
