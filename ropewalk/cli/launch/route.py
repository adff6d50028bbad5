"""`ropewalk route URL…`: runs a router in front of the nodes of a cluster.

Checked by: tests/cli/test_routers.py
"""

import click

from ropewalk.cli.launch.edge_nodes import EdgeStarted, serve_edge
from ropewalk.cli.launch.foreground import ServeOptions, routing, run_in_foreground
from ropewalk.cli.launch.serve import access_option, listening


@click.command()
@click.argument("urls", metavar="URL...", nargs=-1, required=True)
@listening
@access_option
def route(
    *,
    urls: tuple[str, ...],
    host: str,
    port: int,
    idle_s: float,
    public_url: str,
    access: str,
    as_json: bool,
    **_: object,
) -> None:
    """Give the nodes of a cluster one address, and send each call of an app to its leader, until Ctrl-C.

    Name the URL of every node. The router stores nothing, needs no code of the app, and never sends a request twice.
    If the nodes have --access, give it the same folder.
    """
    opened = routing(urls, ServeOptions("", host, port, idle_s, public_url=public_url, access=access))
    started = EdgeStarted("started", "router", "", " ".join(urls))
    run_in_foreground("router", serve_edge(opened, started, as_json=as_json))
