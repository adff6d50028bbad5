"""The shipments stage of logistics.

Checked by: tests/systems/logistics/shipments/test_capture.py, test_queries.py, test_shipments.py
"""

from typing import Final

from ropewalk import Service
from ropewalk.http import operation_of
from ropewalk.systems.logistics.shipments.capture_routes import CAPTURE, GET_JOB
from ropewalk.systems.logistics.shipments.machine import VERSION, apply
from ropewalk.systems.logistics.shipments.messages import Answer, Command, Message, Query
from ropewalk.systems.logistics.shipments.queries import answer
from ropewalk.systems.logistics.shipments.query_routes import FIND_EVENTS
from ropewalk.systems.logistics.shipments.routes import SHIPMENT_OPERATIONS
from ropewalk.systems.logistics.shipments.state import Value
from ropewalk.systems.logistics.stages import Stage

NAME: Final = "shipments"

SHIPMENTS: Final = Stage(
    Service.keyed(
        NAME,
        commands=Command,
        messages=Message,
        value=Value,
        reply=Answer,
        queries=Query,
        apply=apply,
        answer=answer,
        on_disk=True,
        version=VERSION,
    ),
    (CAPTURE, operation_of(GET_JOB), FIND_EVENTS, *SHIPMENT_OPERATIONS),
)
"""The shipments stage. It has one partition, since a document may be about any items. Its state is on disk."""
