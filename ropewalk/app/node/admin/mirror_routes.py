"""The route by which a mirror reports its condition.

Checked by: tests/app/data_tools/sql/test_reports.py
"""

from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ropewalk.app.node.admin.repair_calls import send_mirror_report
from ropewalk.app.state_machine.execution.mirror_reports import REPORTS_PATH, MirrorReceipt, MirrorReport
from ropewalk.http.problems import bad_request
from ropewalk.http.requests import body_of, json_response
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.operations import JSON, Operation


async def _report(node: Node, request: Request) -> Response:
    try:
        report = msgspec.json.decode(await body_of(request), type=MirrorReport)
    except (ValueError, RecursionError) as error:
        raise bad_request(f"Invalid report: {error}.") from error
    return json_response(await send_mirror_report(node, report))


MIRROR_OPERATION: Final = Operation(
    method="POST",
    path=REPORTS_PATH,
    summary="Report the condition of a SQL mirror",
    handler=_report,
    body={JSON: MirrorReport},
    answer={JSON: MirrorReceipt},
    group="operation",
    needs="backup",
)
