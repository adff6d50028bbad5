"""Limits of replication between sites, each with its reason.

Checked by: tests/replication/sites/test_exchange.py
"""

from typing import Final

from ropewalk.core.limits import BATCH_BYTES_MAX, COMMAND_BYTES_MAX

PAGE_BYTES: Final = COMMAND_BYTES_MAX
"""Maximum uncompressed size of the changes in one response between sites.

A single change may exceed it. The limit ensures that a site that is catching up never receives more than it can
apply.
"""

BODY_BYTES_MAX: Final = 2 * BATCH_BYTES_MAX
"""Uncompressed size of a message between sites. Larger ones are refused."""

PEERS_MAX: Final = 100
"""Maximum number of peers that a site pulls from and lists. Other sites are reached through them."""

LISTEN_S: Final = 10.0
"""Length of a long poll for changes. Each response shows that the peer is alive."""

SENDS_S: Final = 1.0
"""Length of a long poll while also pushing to the peer.

It is short, so that two sites that start together soon learn that both pull.
"""

ANSWER_S: Final = 10.0
"""Time allowed for a response on top of the long poll. Large ones need a few seconds on slow links."""

LATE_S: Final = 2.0
"""How late a peer's message, or a change that it is known to have, may be before this site counts as behind."""

CALLS_MAX: Final = 256
"""Maximum calls that wait for other sites at once. Each may hold a megabyte."""

PICK_UP_S: Final = 5.0
"""How long a call waits for a connection to its site. A peer that is up reconnects every second."""

REDELIVER_S: Final = 1.0
"""How long a call that a peer's poll has picked up waits for its result before it is sent again. The wait doubles."""

GATHER_S: Final = 0.002
"""Pause after a response, for each change in it, to let further changes accumulate.

Each response costs a request and a disk write, so busy sites exchange larger batches.
"""

GATHER_MAX_S: Final = 0.1
"""Longest pause to let changes accumulate. People should not notice it."""

GATHERED_MAX: Final = 1_000
"""Number of changes in a response at which a site skips the pause, because it is catching up."""

RELAY_S: Final = 0.2
"""How long a site delays forwarding a third site's changes to a peer that pulls them directly.

Most have reached the peer by then.
"""

AGAIN_S: Final = (0.1, 0.5, 1.0)
"""Delays between retries to a failed peer. The last delay repeats."""

STATE_PART_BYTES: Final = 1_048_576
"""Size of one part of a state transfer, for a site that was away longer than changes are retained.

Each part is one record.
"""

STATES_HELD_MAX: Final = 3
"""Maximum concurrent outgoing state transfers. Each may hold all the service's data in memory."""

STATE_HELD_S: Final = 60.0
"""How long an outgoing state transfer stays in memory if the peer requests no further part."""

REVOKED_BYTES_MAX: Final = 262_144  # Each certificate takes about 40 bytes.
"""Maximum size of a revocation list, which is sent along with other messages."""

KEPT_S: Final = 366 * 86_400.0
"""Default time for which a site retains changes for disconnected sites."""
