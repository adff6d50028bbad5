"""Limits of media, each with its reason.

Checked by: tests/systems/media/test_publish_routes.py, test_viewers.py
"""

from typing import Final

from ropewalk.storage import BLOB_BYTES_MAX

PLAYLIST_BYTES_MAX: Final = 8 * 1_048_576
"""The maximum size of a playlist. A day of two-second segments with timestamps takes 5 MB.

Its new segments must also fit into one log record, which holds about 20,000.
"""

RECORDED_MAX: Final = 100_000
"""The most segments that a live playlist retains: 55 hours of two-second segments. Players load the whole list."""

RECORDINGS_CACHED_BYTES: Final = 64 * 1_048_576
"""The memory for the rendered playlists of long recordings. A day takes 2 to 5 MB."""

PREFIXES_KNOWN: Final = 1_024
"""For how many growing playlists a publisher remembers what it has read, so that it parses only the rest."""

FILES_CACHED: Final = 16_384
"""How many files' versions a publisher keeps in memory for its viewers. It reads the others from disk."""

REFUSAL_LOGGED_S: Final = 60.0
"""How often a title's refused uploads are logged. An encoder repeats its mistake with every segment."""

REFUSALS_KNOWN: Final = 1_024
"""For how many titles the time of the last logged refusal is remembered."""

KEYS_READ: Final = 1_000
"""How many of a title's paths are read at a time. Most titles have fewer."""

LISTING_PAUSE_S: Final = 0.1
"""The pause between pages when a publisher lists all files in the background. A page takes about a tenth of that."""

SEGMENT_BYTES_MAX: Final = BLOB_BYTES_MAX
"""The maximum size of one file. A ten-second segment reaches this at 50 Mbit/s."""

PART_BYTES: Final = 16 * 1_048_576
"""The size of the parts in which a larger file of byte ranges is published. Edge nodes fetch whole files."""

TITLE_BYTES_MAX: Final = 255  # It is often a folder's name.
"""The maximum length of a title's name, in bytes."""

PATH_BYTES_MAX: Final = 1_024  # The log stores the path of every file in a playlist.
"""The maximum length of a file's path in its title, in bytes."""

PATHS_KNOWN: Final = 4_096
"""How many paths' media types are cached, since many viewers request the same files."""

SEGMENTS_KNOWN: Final = 4_096
"""How many segments' response headers are cached, since many viewers request the same segments."""

FOLLOW_S: Final = 10.0
"""How long an edge node's long poll waits for the next change."""

FOLLOW_AGAIN_S: Final = 0.2
"""The retry delay after the publisher could not be reached. Live playlists change every few seconds."""

VIEWERS_MAX: Final = 4_096  # Each needs one of the node's 8,192 connections.
"""The most segment responses that a node sends at once."""

NEWCOMER_WAITS_S: Final = 1.0
"""How long a connection that is not playing yet waits for a slot. Another node may have one free."""

VIEWER_WAITS_S: Final = 10.0
"""How long a connection that is already playing waits for a slot. Players buffer a few segments."""

PACE: Final = 4
"""The sending rate after the first segment, as a multiple of the title's bitrate.

Players soon fill their buffers, and other viewers get their share.
"""

PLAYS_S: Final = 30.0
"""How long a connection may be idle and still count as playing. Segments last at most ten seconds."""

RATE_KNOWN_S: Final = 10.0
"""How long a title's bitrate is cached."""

RATE_LEAST: Final = 65_536
"""The minimum rate assumed for any title, in bytes per second. Slower ones cost little."""

RATES_MAX: Final = 1_024
"""How many titles' bitrates are cached."""

UNNAMED_S: Final = 86_400
"""How long a file is retained if no playlist names it. Uploading a title takes less."""

LOOK_FOR_UNNAMED_S: Final = 3_600.0
"""How often a publisher looks for files that no playlist names, and for expired recordings."""

FILE_LATE_S: Final = 2.0
"""How long a playlist upload waits for a missing file that it names. Encoders send both at the same time."""

LISTS_WRITTEN: Final = 64
"""How many rendered playlists are cached. A long one takes milliseconds to render, and many viewers request it."""

DISK_LEFT_BYTES: Final = 268_435_456
"""The free disk space below which publishing stops, so that the log can still be written."""

OUTSIDE_S: Final = 1.0
"""How long another web server's response about a file is cached. Live playlists change every few seconds."""

REDIRECTS_MAX: Final = 5  # A longer chain is usually a loop.
"""The most redirects that are followed for one request to another web server."""

OUTSIDE_FILES_MAX: Final = 4_096
"""The maximum number of files whose responses from a third-party origin are cached, oldest out first."""
