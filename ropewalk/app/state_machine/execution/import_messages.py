"""The requests of `POST /imports`, and the record that an app keeps of an import's last run."""

from typing import Annotated, Final

import msgspec

REFUSED_MAX: Final = 10_000
"""Refused rows that a record lists. With more, a second run relies on the app's request ids alone."""

KEYS_MAX: Final = 1_000
"""Keys in one question, and rows in one cycle."""

SAMPLE_ROWS: Final = 200
"""Imported rows that a record recognizes after their request ids have expired."""

_Text = Annotated[str, msgspec.Meta(max_length=100)]


class ImportRecord(msgspec.Struct):
    """The last run under one name. Its rows' keys end with `salt`. It is stored, and has no row's values.

    `content` and `order` are checksums of the file's `rows` that are not `refused`: without and with their places.
    Once it `has_ended`, all those are imported, and `last_key` is the newest. `sample` has the smallest checksums of
    their keys, and `scope` begins each key's own checksum. Records of release 0.9.0 have neither.
    """

    salt: _Text = ""
    rows: int = 0
    refused: Annotated[list[int], msgspec.Meta(max_length=REFUSED_MAX)] = []
    content: _Text = ""
    order: _Text = ""
    has_ended: bool = False
    last_key: _Text = ""
    time_ns: int = 0
    scope: _Text = ""
    sample: Annotated[list[int], msgspec.Meta(max_length=SAMPLE_ROWS)] = []


class EarlierRun(msgspec.Struct, frozen=True):
    """A record that was found under the alias at `place`."""

    place: int
    record: ImportRecord
    age_s: float


_Aliases = Annotated[list[_Text], msgspec.Meta(max_length=3)]
"""Checksums by which any caller finds a file under any name: of all its rows, its first row, and its last."""


class ReadRecord(msgspec.Struct, frozen=True, tag="read"):
    """A request for the records under a name and its aliases, and for the facts about a command's tables."""

    command: str
    name: str
    aliases: _Aliases = []


class SaveRecord(msgspec.Struct, frozen=True, tag="save"):
    """A request to replace the records under a name and its aliases, unless another run has begun `after_ns`."""

    command: str
    name: str
    record: ImportRecord
    aliases: _Aliases = []
    after_ns: int | None = None


class FindImported(msgspec.Struct, frozen=True, tag="find"):
    """A request for the keys that have taken effect, as far as the app remembers."""

    command: str
    keys: Annotated[list[str], msgspec.Meta(max_length=KEYS_MAX)]


class ImportCycle(msgspec.Struct, frozen=True, tag="cycle"):
    """A request to run a command for rows that refer to each other, in one transaction, and once for `key`."""

    command: str
    key: str
    rows: Annotated[list[msgspec.Raw], msgspec.Meta(max_length=KEYS_MAX)]


class SelfReference(msgspec.Struct, frozen=True):
    """The key's fields of a table that refers to itself, and the fields of each such reference."""

    key: list[str]
    references: list[list[str]]


class ImportReply(msgspec.Struct, omit_defaults=True):
    """The reply to any request. `aware_fields` have times with a zone in the table whose row the command takes."""

    record: ImportRecord | None = None
    age_s: float = 0.0
    others: list[EarlierRun] = []
    aware_fields: list[str] = []
    self_references: list[SelfReference] = []
    imported: list[str] = []


ImportRequest = ReadRecord | SaveRecord | FindImported | ImportCycle
