"""The files of an access folder: on disk, or packed into one line for a platform's store of secrets.

    rwa1_ + base64url(gzip({"access.toml": "…", "data.key": "…", …}))

Promise:    a secret's files are never written to disk, and no message quotes a secret.
Checked by: tests/access/test_packed_folder.py
"""

import base64
import gzip
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from ropewalk.errors import Rejected
from ropewalk.host.folders import exists

_PREFIX: Final = "rwa1_"

_GZIP_HEADER: Final = "H4sIAAAAAA"
"""The base64 text with which every secret continues. It identifies one that was pasted with quotes, too."""


class AccessFiles:
    """The files in a folder. Messages name them by `path`."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def has(self, name: str) -> bool:
        """Return True if a file exists, or may exist. `read` then gives the reason."""
        try:
            return exists(self.path / name)
        except OSError:
            return True

    def read(self, name: str) -> bytes:
        """Return a file's content. Raises Rejected if it can't be read."""
        try:
            return (self.path / name).read_bytes()
        except OSError as error:
            raise Rejected(f"Can't read {self.path / name}: {error.strerror}.") from error

    def stamp(self, name: str) -> object:
        """Return a value that changes when a file is written, replaced or removed."""
        try:
            status = (self.path / name).stat()
        except OSError:
            return None
        return status.st_ino, status.st_size, status.st_ctime_ns


class _PackedFiles(AccessFiles):
    def __init__(self, texts: Mapping[str, str]) -> None:
        super().__init__(Path("<access secret>"))
        self._texts = texts

    def has(self, name: str) -> bool:
        return name in self._texts

    def read(self, name: str) -> bytes:
        if name not in self._texts:
            raise Rejected(f"The access secret has no {name}. Add it to the folder, and run `ropewalk access pack`.")
        return self._texts[name].encode()

    def stamp(self, name: str) -> object:
        return name


def is_access_secret(source: object) -> bool:
    """Return True if the value of `--access` is a secret, even a damaged one, and not a folder."""
    return _GZIP_HEADER in str(source)


def open_access_files(source: str | Path) -> AccessFiles:
    """Return the files of a folder or a secret. Raises Rejected if the secret is damaged."""
    if not is_access_secret(source):
        return AccessFiles(Path(source))
    # Editors wrap long lines, and Docker's --env-file keeps quotes.
    encoded = "".join(str(source).split()).strip("\"'").removeprefix(_PREFIX)
    try:
        packed = base64.urlsafe_b64decode(encoded + "=" * (-len(encoded) % 4))
        return _PackedFiles(msgspec.json.decode(gzip.decompress(packed), type=dict[str, str]))
    except ValueError, OSError, EOFError, zlib.error, msgspec.DecodeError:
        raise Rejected(
            "The access secret is incomplete or damaged. Use the whole line that `ropewalk access pack` prints."
        ) from None


def pack_files(texts: Mapping[str, str]) -> str:
    """Return the secret that holds these files."""
    packed = gzip.compress(msgspec.json.encode(texts), mtime=0)
    return _PREFIX + base64.urlsafe_b64encode(packed).decode().rstrip("=")
