"""The check that all nodes of a cluster keep stamps, before an app's first migration.

Checked by: tests/app/evolution/test_migrations.py
"""

from typing import TYPE_CHECKING, Final, cast

from ropewalk.app.registry import APP_CODE, Registry
from ropewalk.errors import Rejected

if TYPE_CHECKING:
    from ropewalk.runtime.node import Node

_STAMPS_SINCE: Final = {"": 5, "-jobs": 5, "-workflows": 8}
"""The first version that keeps stamps, of an app's machine and of its companions'."""


async def check_nodes(node: "Node") -> None:
    """Raise Rejected if an app has migrations while another node would drop the stamps of its values."""
    code = cast(Registry, APP_CODE.of(node.service))
    if not code.chain.number or (code.accepted_schema and code.accepted_schema.migration):
        return
    versions = {node.name + suffix: version for suffix, version in _STAMPS_SINCE.items()}
    for member in await node.cluster.living_members():
        if any(each.program.version < versions.get(each.log.partition("/")[0], 0) for each in member.partitions):
            raise Rejected(
                f"{node.name} has migrations, but {member.name} runs Ropewalk 0.5.0 or earlier. Update Ropewalk on "
                "all nodes first, with the app's previous code."
            )
