"""The limits of the archive."""

from typing import Final

ARCHIVE_STEP_S: Final = 0.5
"""How often new records go to the archive."""

ARCHIVE_IDLE_STEP_S: Final = 60
"""How often a node without writes confirms in the archive that nothing has changed."""

ARCHIVE_KEPT_S: Final = 30 * 86_400
"""How far back the archive can restore by default: 30 days."""

ARCHIVE_HELD_BYTES_MAX: Final = 1_073_741_824
"""How much of each log a process holds for an archive that is behind. Beyond that, the archive gets a gap."""

ARCHIVE_FREE_BYTES_MIN: Final = 536_870_912
"""With less free space in the data folder, no log is held for the archive."""

ARCHIVE_WAIT_MAX_S: Final = 10
"""How long a shutdown, or each of the two checks at a start, waits for the archive."""

ARCHIVE_LAG_WARNING_S: Final = 15
"""The lag from which `/health` warns."""

ARCHIVE_STALLED_S: Final = 60
"""The lag from which workflows with `after_archive` wait on disk, not in a worker. Errors cause that sooner."""

ARCHIVE_WATCH_S: Final = 2
"""How often the writer looks whether another deployment writes to the same archive."""

ARCHIVE_ANSWER_S: Final = 5
"""How long `ropewalk resume` waits for a sign of the original in the archive."""
