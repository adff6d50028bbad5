"""File submission: atomic and idempotent.

    same records as an earlier file ─► the earlier reply
    same identity, other records    ─► refused
    acceptable (`intake`), and all on this shard    ─► accepted
    acceptable, and partly on other shards          ─► they vote (`cross_shard_files`)
    duplicates a batch, and holding was requested   ─► it waits for an operator (`held_files`)
    anything else ─► refused, and nothing is stored

The HTTP layer may validate a file first to keep a bad one out of the log. It is parsed again here, because a record
must mean the same whoever wrote it. A large file is parsed as its parts arrive (`incoming_files`).

Promise:    a file is accepted with all of its entries or not at all; origin, destination, creation date and time and
            file id modifier name at most one in a shard, or one for each bank whose callers are limited to it.
Checked by: tests/systems/payments/processing/test_submission.py
"""

import numpy as np
from msgspec import UNSET
from msgspec.structs import replace

from ropewalk.systems.payments.banks.messages import Done
from ropewalk.systems.payments.processing import intake, messages
from ropewalk.systems.payments.processing.cross_shard_files import ask_others, submission
from ropewalk.systems.payments.processing.files import File, FileKey
from ropewalk.systems.payments.processing.held_files import Held
from ropewalk.systems.payments.processing.incoming_files import IncomingFile
from ropewalk.systems.payments.processing.limits import FILE_BYTES_MAX, WORDS_MAX
from ropewalk.systems.payments.processing.messages import FileAccepted, FileRefused, Refused, SubmitFile
from ropewalk.systems.payments.processing.state import State
from ropewalk.systems.payments.rule_versions import BANKS_ARE_ISOLATED, SAVED_AGAIN_IS_THE_SAME, WARNINGS_ARE_TOLD

Answer = FileAccepted | FileRefused | messages.FileUndecided | Refused


def receive_part(state: State, command: messages.SendPart) -> Done | Refused:
    """Store a part of an upload, and read it unless the file is known."""
    name = command.upload
    bank = command.bank if command.bank and state.rules >= BANKS_ARE_ISOLATED else ""
    if error := state.uploads.add(name, command.part, command.content, bank=bank):
        return Refused("part", error)
    if not _is_known(state, name):
        upload = state.uploads.name_of(name, bank)
        state.uploads.read_ahead(upload, rules=state.rules, hashes_records=state.files.has_deleted)
    return Done()


def submit(state: State, command: SubmitFile, *, time_ns: int, who: str = "", why: str = "") -> Answer:
    """Accept, hold or refuse an ACH file. `who` and `why` describe its release, if it was held."""
    upload = state.uploads.name_of(command.upload, command.bank or "")
    content = state.uploads.file(upload, command.parts) if command.parts else IncomingFile.of(command.content)
    answer = _decide(state, command, content, time_ns=time_ns, who=who, why=why)
    if not isinstance(answer, Refused):
        state.uploads.forget(upload)
    return answer


def _decide(state: State, command: SubmitFile, content: IncomingFile, *, time_ns: int, who: str, why: str) -> Answer:
    name = command.upload if command.parts else content.checksum
    if _is_known(state, name):
        answer: Answer = submission(state, name, repeated=True)
    elif content.checksum != name:
        answer = Refused("parts_missing", "Parts of the file are missing or damaged. Send all of them again.")
    else:
        answer = _new(state, command, content, time_ns=time_ns, who=who, why=why)
    if isinstance(answer, FileAccepted):
        state.held.release(name, who=who, why=why, time_ns=time_ns, taken_as=answer.file)
    return answer


def _is_known(state: State, name: bytes) -> bool:
    return name in state.divided or state.files.with_checksum(name) is not None


def decide_held(state: State, command: messages.DecideHeld, *, time_ns: int) -> Answer | Done:
    """Submit a held file, or discard it."""
    if refusal := _check_actor(command):
        return refusal
    number = state.local(command.held)
    held = state.held.find(number) if state.number_of(number) == command.held else None
    if held is None:
        return Refused(
            "unknown_held", f"There is no held file {command.held}. List the held files to find its number."
        )
    match held.state, command.release:
        case Held.WAITING, True:
            again = SubmitFile(bank=held.key.bank or UNSET)
            return _decide(state, again, state.held.incoming(held), time_ns=time_ns, who=command.who, why=command.why)
        case Held.WAITING, False if held.checksum in state.divided.asked:
            return Refused(
                "undecided",
                f"Held file {command.held} is being released: other shards are asked whether they take it. Try again"
                " when they have answered.",
            )
        case Held.WAITING, False:
            state.held.end(held, Held.DISCARDED, who=command.who, why=command.why, time_ns=time_ns)
            return Done()
        case Held.RELEASED, True:
            file = state.files.find(state.local(held.file))
            return _deleted(held.file) if file is None else _known(state, file)
        case Held.DISCARDED, False:
            return Done(repeated=True)
        case _:
            return Refused(
                "decided", f"Held file {command.held} was already {held.state} by {held.who or 'its sender'}."
            )


def decide_held_entry(state: State, command: messages.DecideHeldEntry, *, time_ns: int) -> Done | Refused:
    """Choose the original of a held entry, or reject the entry."""
    number = state.local(command.held)
    held = state.held_entries.find(number) if state.number_of(number) == command.held else None
    if held is None:
        return Refused("unknown_held", f"There is no held entry {command.held}. List them to find its number.")
    return _check_actor(command) or state.held_entries.decide(held, command, time_ns=time_ns)


def _check_actor(command: messages.DecideHeld | messages.DecideHeldEntry) -> Refused | None:
    if not command.who.strip() or max(len(command.who), len(command.why)) > WORDS_MAX:
        return Refused("who", f"Say who decides and why, in up to {WORDS_MAX} characters each.")
    return None


def _deleted(number: int) -> Refused:
    return Refused("expired", f"This file was settled as file {number}, and deleted after the retention period.")


def _new(state: State, command: SubmitFile, content: IncomingFile, *, time_ns: int, who: str, why: str) -> Answer:
    name, bank = content.checksum, command.bank or ""
    if not 0 < len(content) <= FILE_BYTES_MAX:
        what = f"The file has {len(content):,} bytes. Split it: up to {FILE_BYTES_MAX:,} are accepted."
        return Refused("size", what if content else "The file is empty.")
    key = intake.key_of(content.beginning, rules=state.rules, bank=bank)
    known = state.files.named(key) or _named_by_other_caller(state, key, content.beginning)
    if known is not None and _has_same_records(state, known, content):
        taken_as = state.number_of(known.record.number)
        state.held.release(name, who=who, why=why, time_ns=time_ns, taken_as=taken_as)
        return _known(state, known)
    namesake = _namesake(state, key, known)
    if namesake:
        return Refused(
            "other_bytes",
            f"{namesake} has the same origin, destination, creation time and file id modifier, but other content. If "
            "this is another file, change its file id modifier.",
        )
    judged = intake.judge(state, content, home=state.place.partition)
    if isinstance(judged, FileRefused):
        return judged
    if (deleted := state.files.deleted_as(judged.contents, content.ahead)) is not None:
        return _deleted(state.number_of(deleted))
    if judged.unsupported:
        return intake.refused("unsupported", judged.unsupported)
    if len(judged.shards) > 1:
        waits = state.held.waiting(name) if command.holds_repeats else None
        if waits is not None:
            return intake.hold(state, content, name, whole=judged.whole, repeats=waits.repeats, time_ns=time_ns)
        return ask_others(state, content, name, judged=judged, holds_repeats=command.holds_repeats, who=who, why=why)
    if judged.errors:
        return intake.refused("unknown_party", judged.errors)
    repeats = intake.repeats_of(state, judged.contents, time_ns=time_ns, fingerprints=judged.fingerprints)
    if repeats and command.holds_repeats:
        return intake.hold(state, content, name, whole=judged.whole, repeats=repeats, time_ns=time_ns, bank=bank)
    warnings = intake.warnings_of(judged, repeats) if state.rules >= WARNINGS_ARE_TOLD else []
    record = intake.take_in(state, content, judged, time_ns=time_ns, bank=bank).record
    return intake.accepted(state, record, repeated=False, warnings=warnings)


def _known(state: State, file: File) -> Answer:
    """Return the reply to a resubmitted file. It uses the stored checksum, since the encoding may differ."""
    return submission(state, file.record.checksum, repeated=True)


def _has_same_records(state: State, file: File, content: IncomingFile) -> bool:
    """Return True if `content` has the same records as an accepted file, whatever its encoding."""
    if state.rules < SAVED_AGAIN_IS_THE_SAME:
        return False
    found, known = content.read(state.shelf, rules=state.rules).file, file.contents
    return found is not None and np.array_equal(found.rows[: found.control_line], known.rows[: known.control_line])


def _named_by_other_caller(state: State, key: FileKey, beginning: bytes) -> File | None:
    """Return the same bank's file with this header, if only one of the two callers was limited to the bank."""
    if key.bank:
        file = state.files.named(replace(key, bank=""))
        return file if file is not None and file.is_sent_by(state.directory.find_institution(key.bank)) else None
    senders = intake.senders_of(beginning)
    return state.files.named(replace(key, bank=senders[0])) if senders else None


def _namesake(state: State, key: FileKey, file: File | None) -> str:
    """Describe the earlier ACH file with the same header identity, for an error message; "" if there is none."""
    if file is not None:
        return f"File {state.number_of(file.record.number)}"
    return "A file that is being accepted" if state.divided.has_named(key) else ""
