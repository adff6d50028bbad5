"""Servers that start at the same time get different ports."""

import json
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from ropewalk.errors import NotAccepted
from ropewalk.host.ports import CLAIMS_MAX, claim_port, claim_ports
from ropewalk.host.system import free_ports
from ropewalk.net.listener import open_listener, reserve_port


def in_another_process(expression):
    """Evaluate an expression among the names of `ropewalk.host.ports`."""
    program = f"import json; from ropewalk.host import ports; print(json.dumps(eval({expression!r}, vars(ports))))"
    return json.loads(subprocess.check_output([sys.executable, "-c", program]))


def test_another_process_cannot_claim_a_port_before_or_after_its_server_has_run():
    unused, used = claim_ports(2)
    open_listener("127.0.0.1", used).close()
    assert in_another_process(f"[claim_port({unused}), claim_port({used})]") == [False, False]


def test_only_one_thread_gets_a_port_that_an_ended_process_had():
    ports = [port for port in in_another_process("claim_ports(20)") for _ in range(4)]
    with ThreadPoolExecutor(4) as threads:
        claimed = [port for port, is_ours in zip(ports, threads.map(claim_port, ports), strict=True) if is_ours]
    # Other tests may have claimed a few by now.
    assert len(claimed) == len(set(claimed)) > 10


def test_a_claimed_port_refuses_connections_until_its_workers_listen():
    [port] = claim_ports(1)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port))
    with reserve_port("127.0.0.1", port), open_listener("127.0.0.1", port, is_shared=True):
        socket.create_connection(("127.0.0.1", port)).close()


def test_claims_take_a_bounded_number_of_descriptors():
    descriptors = "len(os.listdir('/proc/self/fd'))"
    before, _, after = in_another_process(f"[{descriptors}, claim_ports(CLAIMS_MAX + 50), {descriptors}]")
    assert after - before == CLAIMS_MAX


def test_a_port_in_use_is_not_claimed(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setattr("ropewalk.host.ports._SERVER_PORTS", [server.getsockname()[1]])
        with pytest.raises(NotAccepted, match="Only 0 of 1 local ports"):
            claim_ports(1)


def test_free_ports_are_not_held():
    assert in_another_process(f"sum(map(claim_port, {free_ports(20)}))") > 10
