"""The wheel's type stubs for old module paths.

At run time `ropewalk.compat` resolves these paths with an import hook, which type checkers don't run. The stubs are
generated from its tables, so the source tree has no file for an old path.

Checked by: tests/test_package.py
"""

from collections.abc import Mapping
from typing import Final

DOCUMENTED: Final = """
communication.admission communication.client communication.rendezvous communication.retries
communication.webhooks.signatures coordination.companions coordination.sites.versions core.pages core.place
data.blobs data.history data.journal data.views edge.blocking edge.clients edge.interface edge.offers edge.over_http
edge.problems edge.server engines.blobs engines.views proving.conformance proving.workload runtime.gossip
services.blobs.copies services.blobs.peers services.coordination.client services.coordination.service
services.edges.changes services.edges.group services.edges.service services.sagas.calls services.sagas.service
services.sagas.working services.sites.deciding services.subscribers services.transactions.calls
services.transactions.service services.unique services.views services.webhooks.service services.workflows.calls
systems.commerce.checkout.outside
"""
"""The old module paths that users of 0.2.0 were shown. Stubs for all others would crowd an editor's suggestions."""


def stubs(modules: Mapping[str, str], names: Mapping[str, Mapping[str, str]]) -> dict[str, str]:
    """Return the text of each stub by its path in the wheel."""
    files = {}
    for old in (f"ropewalk.{each}" for each in DOCUMENTED.split()):
        new = modules[old]
        lines = [f"from {new} import *"]
        for old_name, successor in names.get(new, {}).items():
            source, _, name = successor.rpartition(":")
            lines += [f"from {source or new} import {name} as _{old_name}", f"{old_name} = _{old_name}"]
        files[f"{old.replace('.', '/')}.pyi"] = "\n".join(lines) + "\n"
        package = old
        while (package := package.rpartition(".")[0]) in modules:
            files[f"{package.replace('.', '/')}/__init__.pyi"] = ""
    return files
