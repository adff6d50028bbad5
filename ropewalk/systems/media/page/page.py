"""The player page of a video title, which depends on nothing but the nodes.

Checked by: tests/systems/media/test_playback_routes.py, test_players.py
"""

import gzip
from functools import cache
from pathlib import Path
from typing import Final
from urllib.parse import quote

from starlette.responses import Response

from ropewalk.http import HtmlPage
from ropewalk.systems.media.messages import Title

MAIN: Final = ("index.m3u8", "master.m3u8", "main.m3u8")
"""The conventional names of a title's main playlist."""

LIBRARY: Final = ".player/hls-1.7.5.min.js"
"""The path of hls.js in every title. It names the version, so browsers may cache it forever."""

_FOLDER: Final = Path(__file__).parent

# Other nodes have other hosts. No published file is served with the media type of a script.
_PAGE: Final = HtmlPage(
    _FOLDER, allows="connect-src http: https: data:; media-src http: https: blob:; worker-src blob:", scripts="'self'"
)


def page_of(title: Title) -> Response:
    """Return the HTML player page for a video title."""
    return _PAGE.response(title=title.title, playlist=quote(main_playlist_of(title)), library=LIBRARY)


def main_playlist_of(title: Title) -> str:
    """Return the path of the playlist that players start with."""
    playlists = title.multivariant or title.lists
    return next((path for path in MAIN if path in playlists), playlists[0])


@cache
def library() -> bytes:
    """Return hls.js, with which the page plays."""
    return gzip.decompress((_FOLDER / "hls.js" / "hls.min.js.gz").read_bytes())
