"""Ports for `--port` with `--nodes`, which gives each node the next one."""

from ropewalk.host.system import claim_port, free_ports


def consecutive_ports(count):
    while True:
        [first] = free_ports(1)
        ports = range(first, first + count)
        if all(map(claim_port, ports[1:])):
            return ports
