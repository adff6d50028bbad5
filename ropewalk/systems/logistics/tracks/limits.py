"""Limits of GPS tracks, each with its reason. The relations between them are checked on import.

Checked by: tests/systems/logistics/tracks/test_store.py
"""

from typing import Final

from ropewalk.core import BATCH_BYTES_MAX, COMMAND_BYTES_MAX
from ropewalk.errors import invariant

FIX_BYTES: Final = 64
"""The size of one fix in a command: eight numbers."""

FIXES_MAX: Final = 8_192
"""The most fixes in one command: 512 KiB, applied in a few milliseconds. A larger upload is split into several."""

FIXES_RECORD_MAX: Final = BATCH_BYTES_MAX // FIX_BYTES
"""The maximum number of fixes in one log record."""

UPLOAD_BYTES_MAX: Final = 16 * 1_048_576  # It is more than a device sends in a day at one fix per second.
"""The maximum size of an NDJSON upload."""

DEVICE_CHARACTERS_MAX: Final = 256
"""The maximum length of a device name: enough for an OwnTracks MQTT topic, with room to spare."""

TIME_BITS: Final = 41
"""How many of the 64 bits in a fix's key hold its time: milliseconds from 2000 until 2069."""

DEVICES_MAX: Final = 2 ** (64 - TIME_BITS) - 1
"""The maximum number of devices in one partition, set by the remaining bits of a fix's key."""

FIXES_IN_MEMORY: Final = 65_536
"""Fixes buffered in memory before they go to the segment store as one run: 4 MiB, written in a few milliseconds."""

PIECE_FIXES: Final = 65_536
"""The number of fixes in one blob, and so in one step of a merge."""

PIECES_MAPPED: Final = 32
"""How many blobs of fixes stay mapped: about one for each run that a lookup searches."""

SWEEPS_PER_PERIOD: Final = 8
"""How often expired fixes are deleted in one retention period. So they take at most an eighth more disk."""

SWEEP_PAUSE_MS: Final = 50
"""The pause between two blobs of a sweep. Rewriting one takes about 10 ms."""

UNREADABLE_LISTED_MS: Final = 3_600_000
"""How long an unreadable MQTT message needs attention."""

SET_ASIDE_KEPT: Final = 10_000
"""How many rejected fixes, and how many suspect ones, each partition retains for listing."""

TRACK_ROWS_MAX: Final = 10_000
"""The maximum number of fixes on one page of a track: about 1 MiB of JSON."""

AHEAD_MS_MAX: Final = 24 * 3_600_000
"""How far a fix's time may be ahead of the server's clock. A device with the wrong time zone is off by hours."""

CLOCK_SLACK_MS: Final = 300_000
"""How far a fix may be ahead of the server's clock without being suspect. Clocks without GPS drift by minutes."""

JUMP_SLACK_M: Final = 200
"""How far apart two fixes may be in addition to what the speed limit allows, since each has an error of its own."""

AGREEING_FIXES: Final = 3
"""After this many consecutive fixes at a distant place, or ahead of the clock, the device is believed."""

invariant(FIXES_MAX * FIX_BYTES + 65_536 <= COMMAND_BYTES_MAX, "a command holds its fixes and some names")

MESSAGE_BYTES_KEPT: Final = 2_048  # An encrypted location has under a thousand bytes.
"""How much of an unreadable MQTT message is set aside."""

BUFFERED_MS_MIN: Final = 900_000
"""The age from which a fix that a device sends comes from its buffer. A newer one may be from a slow clock."""
