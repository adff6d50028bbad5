"""Limits of shipments and their events, each with its reason.

Checked by: tests/systems/logistics/shipments/test_capture.py, test_queries.py, test_shipments.py
"""

from typing import Final

from ropewalk.core import COMMAND_BYTES_MAX

DOCUMENT_BYTES_MAX: Final = COMMAND_BYTES_MAX
"""The maximum size of a captured document. Its events are captured atomically, so they must fit into one command."""

EPC_EVENTS_MAX: Final = 10_000  # Inserting one in order takes a millisecond at this limit.
"""The maximum number of events about one EPC."""

NESTING_MAX: Final = 8  # Item, case, pallet, container and ship need four.
"""How many containers outwards an item's status is followed."""

CONTENTS_MAX: Final = 50_000
"""How many items one capture may reach through their containers: twice as many as a document can name itself."""

JOB_KEPT_S: Final = 86_400  # Partners check it within minutes, or the next morning.
"""How long a capture's result can be queried."""

PAGE_EVENTS_DEFAULT: Final = 30
"""The default number of events on a page, as GS1 specifies."""

PAGE_EVENTS_MAX: Final = 1_000
"""The maximum number of events on a page."""

PAGE_BYTES_MAX: Final = 4 * 1_048_576  # A single event may be as large as a document.
"""The size at which a page of events ends, in bytes."""

LOOKED_AT_MAX: Final = 2_000  # A step blocks other requests for a few milliseconds.
"""The most events examined in one search step."""

SHIPMENT_EPCS_MAX: Final = 10_000  # A full container has a few thousand parcels.
"""The maximum number of EPCs in a shipment."""

STOP_MAX: Final = 2**53 - 1
"""The largest stop, positive or negative. JavaScript would round a larger one."""

TEXT_CHARS_MAX: Final = 512
"""The maximum length of an EPC, a device name or a shipment id, in characters. GS1's longest keys have 60."""

NOTATIONS_MAX: Final = 100  # Each is read for its status, and gets its events.
"""The most notations of one item."""

UPKEEP_ROWS: Final = 200
"""The items or shipments in one step of an upgrade or expiry, which takes some tens of milliseconds."""

FOLLOWED_MAX: Final = 1_000  # Each fix updates all that have no stop, which takes a few milliseconds at this limit.
"""The most open shipments of a device, with a stop and without one each. Further ones are refused."""
