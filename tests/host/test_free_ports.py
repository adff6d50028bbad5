"""Servers that start at the same time get different ports."""

from ropewalk.host.system import free_ports


def test_successive_calls_return_different_ports() -> None:
    # Random choices alone would repeat one of a thousand ports almost certainly.
    ports = [port for _ in range(10) for port in free_ports(100)]
    assert len(set(ports)) == 1_000
