"""Limits of shipments and their events, each with its reason.

Checked by: tests/systems/logistics/shipments/test_capture.py, test_queries.py, test_shipments.py
"""

from typing import Final

from ropewalk.core import COMMAND_BYTES_MAX

DOCUMENT_BYTES_MAX: Final = COMMAND_BYTES_MAX
"""The maximum size of a captured document. Its events are captured atomically, so they must fit into one command."""

EPC_EVENTS_MAX: Final = 10_000
"""The maximum number of events about one EPC. Inserting one in order takes a millisecond at this limit."""

NESTING_MAX: Final = 8
"""How many containers outwards an item's status is followed. Item, case, pallet, container and ship need four."""

CONTENTS_MAX: Final = 50_000
"""How many items one capture may reach through their containers: twice as many as a document can name itself."""

JOB_KEPT_S: Final = 86_400
"""How long a capture's result can be queried. Partners check it within minutes, or the next morning."""

PAGE_EVENTS_DEFAULT: Final = 30
"""The default number of events on a page, as GS1 specifies."""

PAGE_EVENTS_MAX: Final = 1_000
"""The maximum number of events on a page."""

PAGE_BYTES_MAX: Final = 4 * 1_048_576
"""The size at which a page of events ends, in bytes. A single event may be as large as a document."""

LOOKED_AT_MAX: Final = 2_000
"""The most events examined in one search step. A step blocks other requests for a few milliseconds."""

SHIPMENT_EPCS_MAX: Final = 10_000
"""The maximum number of EPCs in a shipment. A full container has a few thousand parcels."""

STOP_MAX: Final = 2**53 - 1
"""The largest stop, positive or negative. JavaScript would round a larger one."""

TEXT_CHARS_MAX: Final = 512
"""The maximum length of an EPC, a device name or a shipment id, in characters. GS1's longest keys have 60."""

NOTATIONS_MAX: Final = 100
"""The most notations of one item. Each is read for its status, and gets its events."""

UPKEEP_ROWS: Final = 200
"""The items or shipments in one step of an upgrade or expiry, which takes some tens of milliseconds."""

FOLLOWED_MAX: Final = 1_000
"""The most open shipments of a device, with a stop and without one each. Further ones are refused.

Each fix updates all that have no stop, which takes a few milliseconds at this limit.
"""
