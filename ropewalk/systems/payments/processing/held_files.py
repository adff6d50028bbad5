"""Files held for an operator's decision because they duplicate a recent batch.

    SubmitFile, holding repeats ─► held ─► DecideHeld ─► submitted as if it had just come, or discarded
                                     └──► the same bytes are submitted without holding: released by the sender

Promise:    a held file moves no money; who released or discarded it, and why, is shown as long as it is listed.
Checked by: tests/systems/payments/processing/test_held_files.py
"""

from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum

import msgspec

from ropewalk.core import encode_value
from ropewalk.storage import SegmentStore, open_blob, open_draft
from ropewalk.systems.payments.ach.incremental_reader import BLOCK_BYTES
from ropewalk.systems.payments.processing.files import FileKey, Totals
from ropewalk.systems.payments.processing.incoming_files import IncomingFile, ReadAhead
from ropewalk.systems.payments.processing.limits import HELD_LISTED_MAX, HELD_MAX
from ropewalk.systems.payments.processing.messages import FileError
from ropewalk.systems.payments.rule_versions import FILES_ARE_READ_IN_PARTS


class Held(StrEnum):
    """States of a held file."""

    WAITING = "waiting"
    RELEASED = "released"
    DISCARDED = "discarded"


class HeldFile(msgspec.Struct, frozen=True):
    """An ACH file that is or was held. `file` is its number once released, else -1."""

    number: int
    key: FileKey
    checksum: bytes
    time_ns: int
    whole: Totals
    repeats: Sequence[FileError]
    state: Held = Held.WAITING
    who: str = ""
    why: str = ""
    decided_ns: int = 0
    file: int = -1


class HeldFiles:
    """The waiting held files and the recently decided ones, by number."""

    def __init__(self, shelf: SegmentStore) -> None:
        self._shelf = shelf
        self._files: dict[int, HeldFile] = {}
        self._came = 0
        self._ahead: dict[int, ReadAhead] = {}
        """The results of reading each large waiting file. This cache ends with the decision on the file."""
        self._unread: list[int] = []
        """The waiting files of the last snapshot that have not been read again yet."""

    def __iter__(self) -> Iterator[HeldFile]:
        return iter(self._files.values())

    def find(self, number: int) -> HeldFile | None:
        """Return the file with a number, if it is still listed."""
        return self._files.get(number)

    def waiting(self, checksum: bytes) -> HeldFile | None:
        """Return the waiting file with this checksum, or None."""
        return next((file for file in self if file.state is Held.WAITING and file.checksum == checksum), None)

    def incoming(self, file: HeldFile) -> IncomingFile:
        """Return a waiting file, to submit it."""
        return IncomingFile([self._shelf.get(_blob(file.number))], self._ahead.get(file.number))

    def read_ahead(self, *, rules: int) -> None:
        """Read one block of a large waiting file after a restart, so that its release is quick."""
        if not self._unread or rules < FILES_ARE_READ_IN_PARTS:
            return
        number = self._unread[-1]
        blob, ahead = open_blob(self._shelf, _blob(number)), self._ahead.get(number)
        if len(blob.view) <= (BLOCK_BYTES if ahead is None else ahead.size):
            self._unread.pop()
            return
        if ahead is None:
            ahead = self._ahead[number] = ReadAhead(self._shelf, rules)
        blob.check(ahead.size, ahead.size + BLOCK_BYTES)
        ahead.feed(blob.view[ahead.size : ahead.size + BLOCK_BYTES], hashes_records=True)

    def keep(self, file: HeldFile, content: bytes | IncomingFile, *, per_bank: bool) -> HeldFile | None:
        """Hold an ACH file under the next number. Return None if too many are waiting."""
        rivals = (each for each in self if not per_bank or each.key.bank == file.key.bank)
        if sum(each.state is Held.WAITING for each in rivals) >= HELD_MAX:
            return None
        kept = msgspec.structs.replace(file, number=self._came)
        incoming, draft = IncomingFile.of(content), open_draft(self._shelf)
        for piece in incoming.pieces(BLOCK_BYTES):
            draft.append(piece)
        draft.commit(_blob(kept.number))
        if incoming.ahead is not None:
            self._ahead[kept.number] = incoming.ahead
        self._files[kept.number] = kept
        self._came += 1
        ended = [each.number for each in self if each.state is not Held.WAITING]
        for number in ended[: max(0, len(self._files) - HELD_LISTED_MAX)]:
            del self._files[number]
        return kept

    def release(self, checksum: bytes, *, who: str, why: str, time_ns: int, taken_as: int) -> None:
        """Mark the waiting file with this checksum as released, if there is one."""
        held = self.waiting(checksum)
        if held is not None:
            self.end(held, Held.RELEASED, who=who, why=why, time_ns=time_ns, taken_as=taken_as)

    def end(self, file: HeldFile, state: Held, *, who: str, why: str, time_ns: int, taken_as: int = -1) -> None:
        """Record that a held file was released or discarded, by whom and why."""
        self._files[file.number] = msgspec.structs.replace(
            file, state=state, who=who, why=why, decided_ns=time_ns, file=taken_as
        )
        self._ahead.pop(file.number, None)
        if file.number in self._unread:
            self._unread.remove(file.number)

    def blobs(self) -> list[str]:
        """Return the names of the blobs in the segment store."""
        return [_blob(file.number) for file in self if file.state is Held.WAITING]

    def save(self) -> dict[str, bytes]:
        """Return a snapshot, without the blobs."""
        return {"held": encode_value((self._came, list(self)))}

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot. Older snapshots lack this part."""
        self._came, self._files = 0, {}
        if "held" in parts:
            self._came, files = msgspec.msgpack.decode(parts["held"], type=tuple[int, list[HeldFile]])
            self._files = {file.number: file for file in files}
        self._ahead, self._unread = {}, [file.number for file in self if file.state is Held.WAITING]


def _blob(number: int) -> str:
    return f"ach-held-{number:012}"
