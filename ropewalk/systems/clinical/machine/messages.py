"""The commands and replies of a site's machine. They are stored in its log, so fields may only be appended."""

from enum import IntEnum
from http import HTTPStatus
from typing import Final

import msgspec

from ropewalk.systems.clinical.machine.versions import Denial, Versions

WHO: Final = "Ropewalk-Who"
WHY: Final = "Ropewalk-Why"
"""The headers with the caller's identity (`WHO`) and purpose of use (`WHY`)."""

CONSISTENCY: Final = "Ropewalk-Consistency"
"""The header with which a request asks to be `strong` across sites."""

IMPORT: Final = "Ropewalk-Import"
NEWER: Final = "newer"
REPLACE: Final = "replace"
"""The header of an import's writes. It says `NEWER`, or `REPLACE` for older versions too, and then the source."""

MATCH: Final = "match"
"""The `IMPORT` header of a read whose patient is sent to a source, which the audit trail then names."""

OUTDATED: Final = HTTPStatus.ALREADY_REPORTED
"""The status of an import's write that was skipped, since the server has a newer version."""

MATCH_GRADE: Final = "http://hl7.org/fhir/StructureDefinition/match-grade"

BEHIND_TAG: Final = "urn:ropewalk:behind"
"""The system of the tag on a bundle that may lack changes of other sites."""

ABSENT: Final = "*"
"""The expected version that means that the resource must not exist."""


class Status(IntEnum):
    """A request's outcome as an HTTP status code, as recorded in the audit trail."""

    OK = 200
    FORBIDDEN = 403
    NOT_FOUND = 404
    CONFLICT = 409
    GONE = 410
    PRECONDITION_FAILED = 412


class Asked(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A request's audit context: the caller, its purpose and the interaction.

    `who` is a reference, and `why` an HL7 v3 purpose-of-use code. `does` is the FHIR interaction, and `query` a
    search's query. The request arrived at `since_ms`. `denying` is a patient whose denial an emergency overrode, if
    the response depends on that patient's record.
    """

    who: str
    why: str
    does: str
    query: str = ""
    since_ms: int = 0
    denying: str = ""


class Change(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One resource to write at `key`, or to delete if `content` is empty.

    `seen` is the version that the caller has read, or `ABSENT`, or empty if the request doesn't say. The other fields
    are those of the new version.
    """

    key: str
    content: bytes = b""
    start: int = 0
    patients: tuple[str, ...] = ()
    denials: tuple[Denial, ...] = ()
    seen: str = ""


class Write(msgspec.Struct, frozen=True, array_like=True, tag="write"):
    """A command to make all changes or none. `found` are resources that matched a condition, and are reported too.

    `tries_again` means that the caller retries on a version mismatch. Only its last attempt is then audited.
    """

    asked: Asked
    changes: tuple[Change, ...]
    found: tuple[str, ...] = ()
    tries_again: bool = False


class Look(msgspec.Struct, frozen=True, array_like=True, tag="look"):
    """A command to read the current versions of resources or, with `version`, that version of the first.

    `patients` are further patients about whom the response reveals something. With `only_tells`, no resource is
    returned.
    """

    asked: Asked
    keys: tuple[str, ...]
    version: str = ""
    patients: tuple[str, ...] = ()
    only_tells: bool = False


class LookBack(msgspec.Struct, frozen=True, array_like=True, tag="back"):
    """A command to read a resource's history, newest first. `after` is the previous page's `next`."""

    asked: Asked
    key: str
    limit: int
    after: str = ""


class Note(msgspec.Struct, frozen=True, array_like=True, tag="refused"):
    """A command to audit a request that was handled outside the machine, usually by refusing it.

    `withheld` counts the denying patients whom the request has not listed for review one by one.
    """

    asked: Asked
    status: int
    keys: tuple[str, ...] = ()
    withheld: int = 0


class Preserve(msgspec.Struct, frozen=True, array_like=True, tag="preserve"):
    """A command to copy resources' current versions into their histories, as many as fit one change.

    A `Write` does that itself, unless it would become too large. The reply is `Preserved`.
    """

    keys: tuple[str, ...]


class IndexConsents(msgspec.Struct, frozen=True, array_like=True, tag="index-consents"):
    """A command to add the consent index entries that these resources lack, since an earlier release wrote them.

    The reply is `Preserved`. Repeat the command until no keys are left.
    """

    keys: tuple[str, ...]


class StoreChunk(msgspec.Struct, frozen=True, array_like=True, tag="chunk"):
    """A command to store a chunk of a large file, unless it is there. Only the write of its Binary is audited."""

    key: str
    content: bytes


class Restricted(msgspec.Struct, frozen=True, array_like=True, tag="restricted"):
    """A command of a verified caller with limited rights.

    With `patient`, the records of others count as absent. With `also_why`, consents must permit that purpose too.
    """

    command: Write | Look | LookBack
    patient: str = ""
    also_why: str = ""


class Erase(msgspec.Struct, frozen=True, array_like=True, tag="erase"):
    """A command to remove keys from the state, or none if one has changed. The reply is `Written`, and empty.

    Each key comes with the id of the version that it must have, or an empty string for any. `kept` are entries to
    add, which tie the records that stay to their erased patients.
    """

    asked: Asked
    keys: tuple[tuple[str, str], ...]
    kept: tuple[str, ...] = ()


class Claim(msgspec.Struct, frozen=True, array_like=True, tag="claim"):
    """A command to make `site` the home of those records that have none. The reply is `Written`, and empty."""

    keys: tuple[str, ...]
    site: str


Command = Write | Look | LookBack | Note | Preserve | IndexConsents | StoreChunk | Restricted | Erase | Claim


class Written(msgspec.Struct, frozen=True, array_like=True, tag="written"):
    """The reply to `Write`: the new versions without content, and whether each resource is new."""

    versions: tuple[Versions, ...]
    are_new: tuple[bool, ...]


class Found(msgspec.Struct, frozen=True, array_like=True, tag="found"):
    """The requested versions, in the order of the request. `next` is empty on the last page."""

    found: tuple[Versions, ...]
    next: str = ""


class Refusal(msgspec.Struct, frozen=True, array_like=True, tag="refusal"):
    """A refusal concerning the resource `key`, with its HTTP status and reason. Nothing was changed or returned."""

    status: int
    key: str
    detail: str


class Preserved(msgspec.Struct, frozen=True, array_like=True, tag="preserved"):
    """The reply to `Preserve` and `IndexConsents`: the keys of the resources that did not fit."""

    left: tuple[str, ...]


Answer = Written | Found | Refusal | Preserved
