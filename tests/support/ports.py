"""Ports for `--port` with `--nodes`, which gives each node the next one."""

from ropewalk.host.ports import claim_port, claim_ports


def consecutive_ports(count):
    for _ in range(100):
        [first] = claim_ports(1)
        ports = range(first, first + count)
        if all(map(claim_port, ports[1:])):
            return ports
    raise AssertionError(f"No {count} consecutive ports are free.")
