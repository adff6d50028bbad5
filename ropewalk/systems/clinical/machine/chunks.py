"""The stored form of a file that is too large for one resource: chunks, named by their SHA-256.

    "Binary/scan"       {"contentType": …, "_data": {"extension": [{"url": FILE_URL, "valueString": "SIZE/DIGEST"}]}}
    "#chunks/DIGEST"    the manifest: the 32-byte digests of the file's chunks, in order, and a salt of 16 bytes
    "#chunks/…"         one chunk of the file
    "uploaded/DIGEST"   when that chunk was last sent

Chunks are values of the site's state. So they lie in its segment store, are part of its backups, and reach other
sites before the Binary that was written after them. A chunk's digest is that of the salt and its content. The
salt comes from the Binary's key, so its versions share their equal chunks, and its erasure takes none of another
Binary. The manifests of releases up to 0.10.0 have no salt, and their files may share chunks.

Checked by: tests/systems/clinical/test_large_files.py
"""

import re
from typing import Final, NamedTuple

from ropewalk.systems.clinical.fhir.codec import Resource, read_roughly
from ropewalk.systems.clinical.machine.versions import unpacked

CHUNK_BYTES: Final = 3 * 2**18
"""The size of every chunk but a file's last. It is part of the stored format.

It fits into one change, and is a multiple of three, so each chunk can be encoded as base64 by itself.
"""

CHUNK_KEY: Final = "#chunks/"
"""The prefix of chunk keys. It sorts before all resources, so that no scan of theirs runs into a chunk."""

FILE_URL: Final = "urn:ropewalk:file"
"""The URL of the extension that stands for a large file's `data`."""

SALT_BYTES: Final = 16

_DIGEST_BYTES: Final = 32
_FILE: Final = re.compile("([0-9]{1,18})/([0-9a-f]{64})")
_MARK: Final = FILE_URL.encode()


class ChunkedFile(NamedTuple):
    """A large file: its size in bytes, and the SHA-256 of its manifest in hexadecimal."""

    size: int
    manifest: str


class Manifest(NamedTuple):
    """The digests of a file's chunks in hexadecimal, and their salt."""

    digests: list[str]
    salt: bytes

    @classmethod
    def decode(cls, content: bytes) -> Manifest:
        """Parse the content of a manifest."""
        end = len(content) - len(content) % _DIGEST_BYTES
        return cls([content[at : at + _DIGEST_BYTES].hex() for at in range(0, end, _DIGEST_BYTES)], content[end:])


def upload_key(chunk_key: str) -> str:
    """Return the key of the entry that says when a chunk was last sent."""
    return f"uploaded/{chunk_key.removeprefix(CHUNK_KEY)}"


def with_file(binary: Resource, file: ChunkedFile) -> Resource:
    """Return a Binary that refers to a stored file instead of having `data`."""
    rest = without_file(binary)
    rest.pop("data", None)
    element = rest.get("_data", {})
    own = {"url": FILE_URL, "valueString": f"{file.size}/{file.manifest}"}
    return rest | {"_data": element | {"extension": [*element.get("extension", ()), own]}}


def without_file(binary: Resource) -> Resource:
    """Return a Binary without its reference to a stored file."""
    element = {**binary.get("_data", {})}
    if others := [each for each in element.pop("extension", ()) if each.get("url") != FILE_URL]:
        element["extension"] = others
    rest = {name: value for name, value in binary.items() if name != "_data"}
    return rest | {"_data": element} if element else rest


def file_of(resource: Resource) -> ChunkedFile | None:
    """Return the stored file that a Binary refers to. Return None for other resources, and if it has `data`."""
    if resource.get("resourceType") != "Binary" or "data" in resource:
        return None
    for each in resource.get("_data", {}).get("extension", ()):
        if each.get("url") == FILE_URL and (found := _FILE.fullmatch(each.get("valueString", ""))):
            return ChunkedFile(int(found[1]), found[2])
    return None


def file_in(content: bytes) -> ChunkedFile | None:
    """Return the stored file that the content of a version or a change refers to, or None."""
    text = unpacked(content)
    return file_of(read_roughly(text)) if _MARK in text else None
