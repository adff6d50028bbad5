"""Seals what a call stores outside rows, once it has used a secret. No type says where a copy of the secret has gone.

    a call has used a secret if it         and then these are sealed
    reads or writes an `Encoded` field     a command's timers, jobs, starts, answers, events, reply and refusal
    gets a sealed value                    a job's or step's result and refusal
    is a job or step, and gets a reply     a workflow's later steps, children, continuation and result
    takes, passes or returns a value
    that is itself annotated `Encoded`

A command may write the field after it has copied the value, so its effects are sealed when it has returned.

A reader of the log could test guesses against a plain digest of such a value. So a digest is sealed if only the app's
code compares it, and left out if that code can compare the values instead.
Work that a command enqueues without a key has an id that no other arguments get, so its digest is that of the id.

Promise:    every reader gets the plain value. An app without encodings does none of this.
Not given:  sealing of copies by an encoding that can't take a key. Hiding of the digest of a keyed job, or of a
            command's keyed run or answer, which the queue or the journal must compare by itself.
Checked by: tests/app/test_secret_copies.py, test_secret_annotations.py, test_secret_digests.py
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import lru_cache
from typing import Final, cast

import msgspec
from msgspec.structs import replace

from ropewalk.app.callables.calls.arguments import Arguments
from ropewalk.app.database.evolution.stamps import AppCode, decoded, encoded, plain_stamp
from ropewalk.app.database.refusal_classes import refusal_json, sealed_refusal
from ropewalk.app.database.rows.serialization.data_keys import DataKey, classes_for_keys, current_key, opened_json
from ropewalk.app.database.rows.serialization.encodings import (
    SECRET_USE,
    EncodingError,
    SecretUse,
    note_secret,
    with_holders,
)
from ropewalk.app.database.rows.serialization.sealed_values import is_sealed
from ropewalk.app.database.store.schema import QUEUE
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.inbox import ENTRIES, INBOX_TAG
from ropewalk.app.database.transactions.relays import RELAY_TAG, relayed
from ropewalk.app.database.transactions.request_checksums import key_for_ids
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.app.errors import AppUsageError, Refuse
from ropewalk.coordination.jobs.limits import ERROR_CHARS_MAX, VALUE_BYTES_MAX
from ropewalk.coordination.jobs.messages import RELEASE_BYTES, Enqueue, Issued
from ropewalk.coordination.jobs.shard_marks import unmarked
from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.json_layouts import digest_of
from ropewalk.core.machine import Event, Message
from ropewalk.core.sealed_values import SEALED_MEMBER, is_sealed_value

_MEMBERS: Final = msgspec.msgpack.Decoder(dict[str, msgspec.Raw])
_SORTED: Final = msgspec.json.Encoder(order="sorted")
_UNCHANGED: Final = nullcontext()
_EMPTY: Final = (b"{}", b"null")
_GENERATED: Final = msgspec.msgpack.encode(Issued())
"""The origin of a start without a key."""


def begin_use(code: AppCode) -> None:
    """Watch the running job or workflow for uses of secrets, if its app has any."""
    SECRET_USE.set(SecretUse() if code.encoding_classes else None)


def watching[T](use: SecretUse | None, work: Callable[..., T], *arguments: object) -> T:
    """Call a function as a part of the call with this `use`, in whatever context."""
    token = SECRET_USE.set(use)
    try:
        return work(*arguments)
    finally:
        SECRET_USE.reset(token)


def sealing_key(code: AppCode, use: SecretUse | None = None) -> DataKey | None:
    """Return the key with which a call, by default the running one, must seal what it stores, or None."""
    use = use or SECRET_USE.get()
    if use is None or not (use.is_used and code.encoding_classes):
        return None
    return current_key(code.encoding_classes)


def key_for(code: AppCode, secrets: tuple[type, ...]) -> DataKey:
    """Return the key for a value whose codec has these `secrets`. Raises AppUsageError if there can be none."""
    return cast(DataKey, current_key(_wrapping_classes(code.encoding_classes, secrets)))


def key_for_arguments(code: AppCode, secrets: tuple[type, ...], json: bytes) -> DataKey | None:
    """Return the key for stored arguments that have `secrets`, or a checksum in the place of an encoded value."""
    if secrets:
        return key_for(code, secrets)
    return sealing_key(code, SecretUse(True)) if code.encoding_classes and Arguments.has_checksum(json) else None


def key_at_enqueue(code: AppCode, secrets: tuple[type, ...], json: bytes) -> DataKey | None:
    """Do as `key_for_arguments` does, unless the arguments can be left to `seal_effects`."""
    return key_for_arguments(code, secrets, json) if secrets or SECRET_USE.get() is None else None


def pass_secret(code: AppCode, secrets: tuple[type, ...]) -> None:
    """Note that the running call passes on a value with these `secrets`, to be sealed. Raises as `key_for` does."""
    key_for(code, secrets)
    note_secret()


@lru_cache(1_024)
def _wrapping_classes(classes: tuple[type, ...], secrets: tuple[type, ...]) -> tuple[type, ...]:
    if unusable := [each for each in secrets if each not in classes_for_keys(secrets)]:
        raise AppUsageError(
            f"`{unusable[0].__name__}` can't be stored, since the functions of its `Encoded` don't take any JSON. "
            "Make them do so, or pass the value in a field of a class."
        )
    # The app doesn't know the annotations of plain steps.
    usable = classes_for_keys(classes)
    return (*classes, *with_holders(usable, secrets)[len(usable) :])


def sealed_value(key: DataKey, json: bytes, *, digest: str = "") -> bytes:
    """Return arguments or a result in the stored form. Raises Refuse if only that form is too large."""
    if json in _EMPTY or is_sealed(json):
        return json
    if len(sealed := key.sealed(json, digest)) > VALUE_BYTES_MAX >= len(json):
        detail = f"A value has {len(sealed)} bytes once it is encrypted, over the limit of {VALUE_BYTES_MAX}."
        raise Refuse("too_large", f"{detail} Store it elsewhere, and pass its name.", 413)
    return sealed


def sealed_data(key: DataKey, data: object, *, id_: str = "") -> object:
    """Do as `sealed_value` does for a run's input or an answer, which the journal stores with sorted members."""
    json = _SORTED.encode(data)
    sealed = _sealed_for_id(key, json, id_) if id_ else sealed_value(key, json, digest=checksum(json).hex())
    return data if sealed is json else msgspec.json.decode(sealed)


def sealed_job(key: DataKey, job: Enqueue, *, id_: str = "") -> Enqueue:
    """Return a job with sealed arguments. The queue recognizes its repeat by their digest, or that of an `id_`."""
    if id_:
        return replace(job, arguments=_sealed_for_id(key, job.arguments, id_))
    return replace(job, arguments=sealed_value(key, job.arguments, digest=digest_of(job.arguments, job.layout)))


def _sealed_for_id(key: DataKey, json: bytes, id_: str) -> bytes:
    # After a restore, the work may be in another shard.
    digest = checksum(unmarked(id_).encode()).hex()
    if is_sealed(json):
        return msgspec.json.encode({**msgspec.json.decode(json), "digest": digest})
    return sealed_value(key, json, digest=digest)


def sealed_answer(code: AppCode, value: object) -> object:
    """Return an answer in the stored form. Only its run knows whether it waits for a secret."""
    key = sealing_key(code, SecretUse(True)) if type(value) is not bool else None
    return value if key is None else sealed_data(key, value)


def opened_data(code: AppCode, data: object) -> object:
    """Undo `sealed_data`, if this code can."""
    with suppress(EncodingError):
        if type(data) is dict and SEALED_MEMBER in data:
            return msgspec.json.decode(watching(None, opened_json, _SORTED.encode(data), code.encodings))
    return data


def without_digest(data: object) -> object:
    """Return data without its digest if it is sealed. Whoever repeats it must then compare the plain values."""
    if type(data) is not dict or SEALED_MEMBER not in data:
        return data
    return {name: each for name, each in data.items() if name != "digest"}


def sealed_digest(code: AppCode, use: SecretUse | None, digest: bytes) -> bytes:
    """Return a digest as the call with this `use` must store it."""
    key = sealing_key(code, use) if use is not None and digest else None
    return digest if key is None else key.sealed(msgspec.json.encode(digest))


def opened_digest(code: AppCode, stored: bytes) -> bytes:
    """Undo `sealed_digest`. Return no bytes if its key is retired: only a lost value may stop work."""
    if not is_sealed(stored):
        return stored
    with suppress(EncodingError):
        return msgspec.json.decode(watching(None, opened_json, stored, code.encodings), type=bytes)
    return b""


@contextmanager
def _sealing_refusals(code: AppCode, use: SecretUse | None) -> Iterator[None]:
    try:
        yield
    except Refuse as refusal:
        if (stored := refusal_to_store(code, refusal, use)) is refusal:
            raise
        raise stored from None


def sealing_refusals(code: AppCode, use: SecretUse | None = None) -> AbstractContextManager[None]:
    """Return a context for a job's or step's function, in which its refusal becomes a `refusal_to_store`."""
    return _sealing_refusals(code, use) if code.encoding_classes else _UNCHANGED


def refusal_to_store(code: AppCode, refusal: Refuse, use: SecretUse | None = None) -> Refuse:
    """Return the refusal of a job, step or run as the queue or the journal must store it."""
    if (key := sealing_key(code, use)) is None:
        return refusal
    return sealed_refusal(refusal, key.sealed(refusal_json(refusal, ERROR_CHARS_MAX)))


def seal_effects(key: DataKey, code: AppCode, transaction: Transaction) -> int:
    """Seal the timers, messages and events of a command that has returned. Return how many bytes that adds."""
    store, sent, events = transaction.store, transaction.sent, transaction.events
    timers = {name: row for name, row in store.writes.items() if row and name.startswith(QUEUE)}
    plain_bytes = _size(timers, sent, events)
    store.update(timers := {name: _sealed_timer(key, row) for name, row in timers.items()})
    has_id_key = bool(sent and key_for_ids(transaction, code))
    sent[:] = [replace(each, command=_sealed_message(key, each.command, has_id_key)) for each in sent]
    events[:] = [_sealed_event(key, code, each) for each in events]
    return _size(timers, sent, events) - plain_bytes


def _size(timers: Mapping[bytes, bytes], sent: Sequence[Message], events: Sequence[Event]) -> int:
    return (
        sum(map(len, timers.values())) + sum(len(each.command) for each in sent) + sum(each.size for each in events)
    )


def _sealed_timer(key: DataKey, row: bytes) -> bytes:
    call = queue.ENQUEUED.decode(row).call
    if not call.name.isidentifier() or call.arguments in _EMPTY or is_sealed(call.arguments):
        return row
    # The row keeps as many members as it has.
    others = msgspec.msgpack.decode(row, type=list[msgspec.Raw])[1:]
    return msgspec.msgpack.encode([replace(call, arguments=key.sealed(call.arguments)), *others])


def _sealed_message(key: DataKey, command: bytes, has_id_key: bool) -> bytes:
    if (inner := relayed(command)) is not None:
        return RELAY_TAG + msgspec.msgpack.encode((inner.to, _sealed_message(key, inner.command, has_id_key)))
    if command.startswith(INBOX_TAG):
        entry = ENTRIES.decode(command[len(INBOX_TAG) :])
        return replace(entry, arguments=msgspec.Raw(sealed_value(key, bytes(entry.arguments)))).encoded()
    members: Mapping[str, msgspec.Raw] = {}
    # A revocation is an array, and has no value.
    with suppress(msgspec.ValidationError):
        members = _MEMBERS.decode(command)
    is_generated = has_id_key and bytes(members.get("issued", b"")) == _GENERATED
    id_ = msgspec.msgpack.decode(members["id"]) if is_generated and "id" in members else ""
    if "arguments" in members:
        return msgspec.msgpack.encode(sealed_job(key, msgspec.msgpack.decode(command, type=Enqueue), id_=id_))
    # These are a workflow's `Start` and `Answer`.
    for name in members.keys() & {"input", "value"}:
        data = sealed_data(key, msgspec.msgpack.decode(members[name]), id_=id_)
        return msgspec.msgpack.encode({**members, name: data})
    return command


def _sealed_event(key: DataKey, code: AppCode, event: Event) -> Event:
    stamp = decoded(event.stamp) if event.stamp else None
    if (stamp and stamp.sealed_by and is_sealed_value(event.data)) or event.data == encode_value(None):
        return event
    data = msgspec.msgpack.decode(event.data)
    stamp = replace(stamp or decoded(plain_stamp(code, data)), sealed_by=key.tags)
    sealed = encode_value(msgspec.json.decode(key.sealed(msgspec.json.encode(data))))
    return replace(event, data=sealed, stamp=(event.stamp[:RELEASE_BYTES] or code.release) + encoded(stamp))
