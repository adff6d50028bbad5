"""An app's changes, from the steps of `runtime.backups.backup`.

A busy node keeps its log for only seconds, and a large copy takes minutes. So during a copy, a thread saves the steps
after it in temporary files. Without that, each copy would end behind the log, and need another.

Checked by: tests/app/data_tools/sql/test_mirror.py
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event, Thread
from typing import Any, Final, NamedTuple, cast

import msgspec

from ropewalk.app.database.messages import Results
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.spanning_commands.undelivered import MailInTransit
from ropewalk.core import chain
from ropewalk.core.codec import decode_record
from ropewalk.core.mailbox import Evaluated, Purge
from ropewalk.errors import Damaged, RopewalkError
from ropewalk.storage.transfer.backup_format import (
    PIECE_BYTES,
    Frame,
    FrameWriter,
    Head,
    Part,
    Records,
    SnapshotsRequest,
    StepRequest,
    positions_of,
    read_frames,
)

LogPositions = Mapping[str, chain.Head]

Download = Callable[[Any], AbstractContextManager[Iterator[bytes]]]
"""Opens the response to a request of `backup_format`, or a backup for None. Raises NotAccepted in an outage."""

_RESULTS: Final = msgspec.msgpack.Decoder(Results)
_SPOOL_S: Final = 0.5


class ChangeStream(NamedTuple):
    """A step or backup: its header, and its other frames. It `is_current` unless it was saved earlier."""

    head: Head
    frames: Iterator[Frame]
    is_current: bool
    mail: MailInTransit
    """The messages in transit at its end. `writes` adds those that its records send."""
    purged: set[str]
    """The logs in which `writes` has met a purge."""

    def writes(self, since: LogPositions) -> Iterator[tuple[str, dict[bytes, bytes]]]:
        """Yield the log and the writes of each record that counts. An empty value is a deletion."""
        heads, log, position = {**dict.fromkeys(self.head.partitions, chain.Head()), **since}, "", 0
        for frame in self.frames:
            if isinstance(frame, Part):
                log, position = frame.log, heads[frame.log].position
            for payload in frame.payloads if isinstance(frame, Records) else ():
                position += 1
                stored = decode_record(chain.Position(position), payload, machine_version_max=AppMachine.version)
                if (head := chain.follow(heads[log], stored.link)) is None:
                    continue
                heads[log] = head
                for note in stored.record.notes:
                    if isinstance(note, Purge) and note.before_ns:
                        self.purged.add(log)
                    elif isinstance(note, Evaluated) and note.results:
                        results = _RESULTS.decode(note.results)
                        for message in results.sent:
                            self.mail.add(log, message.to, [message.command])
                        writes = results.writes
                        yield log, dict(zip(writes[::2], writes[1::2], strict=True))
        if heads != positions_of(self.head):
            raise Damaged("The app's changes don't end at the position that their header names.")


class ChangeReader:
    """A reader of one node's backups and steps. `place` names the node in messages."""

    def __init__(self, download: Download, place: str) -> None:
        self._download, self.place = download, place
        self.has_answered = False
        self._saved: deque[tuple[LogPositions, Path]] = deque()
        self._spool = ExitStack()

    @contextmanager
    def read(self, since: LogPositions | None, wait_s: float = 0) -> Iterator[ChangeStream]:
        """Open the step after some positions. Without them, or if the log doesn't continue there, open a backup."""
        if self._saved and self._saved[0][0] == since:
            _, path = self._saved.popleft()
            with path.open("rb") as file:
                path.unlink()
                yield self._stream(iter(partial(file.read, PIECE_BYTES), b""), is_current=False)
            return
        self.close()
        with self._download(StepRequest(since, list(since), wait_s) if since else None) as pieces:
            yield self._stream(pieces, is_current=True)

    @contextmanager
    def read_snapshots(self, request: SnapshotsRequest) -> Iterator[ChangeStream]:
        """Open the snapshots of some services."""
        with self._download(request) as pieces:
            yield self._stream(pieces, is_current=True)

    def identify(self) -> Head:
        """Return the header of a step without logs, which names the service and the node's apps."""
        with self._download(StepRequest({}, [])) as pieces:
            return cast(Head, next(read_frames(pieces, where=f"The data from {self.place}")))

    def spool(self, since: LogPositions) -> None:
        """Save the steps after some positions, until `read` has caught up with them."""
        self.close()
        folder, is_over = Path(self._spool.enter_context(TemporaryDirectory(prefix="ropewalk-steps-"))), Event()
        thread = Thread(target=self._save_steps, args=(since, folder, is_over), daemon=True)
        thread.start()
        self._spool.callback(thread.join)
        self._spool.callback(is_over.set)

    def close(self) -> None:
        """Stop saving steps, and remove them."""
        self._spool.close()
        self._saved.clear()

    def _stream(self, pieces: Iterator[bytes], *, is_current: bool) -> ChangeStream:
        frames = read_frames(pieces, where=f"The data from {self.place}")
        head, self.has_answered = cast(Head, next(frames)), True
        mail = MailInTransit({log: at.reached.mail for log, at in head.partitions.items()})
        return ChangeStream(head, frames, is_current, mail, set())

    def _save_steps(self, since: LogPositions, folder: Path, is_over: Event) -> None:
        numbers = count()
        path = folder / str(next(numbers))
        while not is_over.wait(_SPOOL_S):
            # `read` reports an error that lasts.
            with suppress(RopewalkError, OSError), self._download(StepRequest(since, list(since))) as pieces:
                head, frames, *_ = self._stream(pieces, is_current=False)
                if not head.is_step:
                    return
                with path.open("wb") as file:
                    writer = FrameWriter()
                    file.write(writer.encode(head))
                    file.writelines(map(writer.encode, frames))
                if positions_of(head) != since:
                    self._saved.append((since, path))
                    since, path = positions_of(head), folder / str(next(numbers))
