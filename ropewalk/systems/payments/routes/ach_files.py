"""Submission of ACH files over HTTP. The request body is the file, up to the size limit.

A file that fits in one part is one command. A larger one is spooled to a temporary file, because its parts are
identified by the whole file's checksum. Each part is then sent, followed by the command that submits them. The file
goes to the shard of its first batch. If it spans other shards, the response waits for them without blocking other
files.

Promise:    memory is bounded by a part, whatever the size of the file; a response that nothing was accepted is true.
Checked by: tests/systems/payments/routes/test_ach_files.py, test_ach_shards.py
"""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.access import verified_caller
from ropewalk.core import NO_ID
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http import (
    CallOptions,
    IgnoredElement,
    Problem,
    Upload,
    bad_request,
    json_response,
    receive_upload,
    report_ignored,
    upload_of,
)
from ropewalk.runtime import BYTES, COMMAND_PARAMETERS, JSON, Operation, Parameter, Reply, ServiceHandle
from ropewalk.storage import STRONG
from ropewalk.systems.payments.banks.directory import is_routing_number
from ropewalk.systems.payments.processing.ignored import EFFECTS, IGNORED
from ropewalk.systems.payments.processing.intake import BEGINNING_BYTES, senders_of
from ropewalk.systems.payments.processing.limits import FILE_BYTES_MAX, PART_BYTES_MAX, UPLOADS_MAX
from ropewalk.systems.payments.processing.messages import (
    FileAccepted,
    FileUndecided,
    GetSubmission,
    SendPart,
    SubmitFile,
    decode_reply,
    encode_query,
)
from ropewalk.systems.payments.routes.ledger_reads import place_of, read
from ropewalk.systems.payments.routes.ownership import BY_HANDLER, bank_of, check_file_senders_in_steps
from ropewalk.systems.payments.routes.requests import ACH, write_terms

_PASSING: Final = ("undecided", "parts_missing", "file_held")
"""Temporary refusals: no capacity, parts must be resent, or the file is held for an operator."""

_BETWEEN_PARTS_S: Final = 0.001
"""A pause in which the calls that waited for a part get a record. Otherwise they would share the next part's."""


class _Intake:
    """A limit on each bank's concurrent ACH uploads, since a shard stores parts of `UPLOADS_MAX` of its files."""

    def __init__(self) -> None:
        self._files: Counter[str | None] = Counter()

    @contextmanager
    def place(self, bank: str | None) -> Iterator[None]:
        """Occupy an upload slot during the block. Raises NotAccepted if none is free."""
        if self._files[bank] >= UPLOADS_MAX:
            raise NotAccepted(f"{UPLOADS_MAX} files are being accepted already. Try again.", retry_after_s=1.0)
        self._files[bank] += 1
        try:
            yield
        finally:
            self._files[bank] -= 1


_INTAKE: Final = _Intake()


async def submit_file(service: ServiceHandle, content: bytes, terms: CallOptions, *, repeats: str | None) -> Reply:
    """Submit an ACH file that is in memory, as `POST /files` does."""
    holds_repeats = _holds(repeats)
    with _INTAKE.place(bank_of(terms.caller)):
        upload = upload_of(content, bytes_max=FILE_BYTES_MAX, part_bytes=PART_BYTES_MAX)
        reply, shard = await _take(service, upload, terms, holds_repeats=holds_repeats)
    return await _outcome(service, reply, shard=shard, terms=terms)


async def _submit(service: ServiceHandle, http: HttpRequest, *, holds_repeats: bool) -> Response:
    holds_repeats |= _holds(http.query_params.get("repeats"))
    with _INTAKE.place(bank_of(verified_caller(http))):
        async with receive_upload(http, bytes_max=FILE_BYTES_MAX, part_bytes=PART_BYTES_MAX) as upload:
            terms = write_terms(http)
            reply, shard = await _take(service, upload, terms, holds_repeats=holds_repeats)
    reply = await _outcome(service, reply, shard=shard, terms=terms)
    return json_response(reply.value, token=reply.token)


def _holds(repeats: str | None) -> bool:
    if repeats not in (None, "warn", "hold"):
        raise bad_request(f"Invalid value of repeats {repeats!r}. Use warn or hold.")
    return repeats != "warn"


async def _outcome(service: ServiceHandle, reply: Reply, *, shard: int, terms: CallOptions) -> Reply:
    if isinstance(reply.value, FileUndecided):
        reply = await decided(service, reply.value, shard=shard, terms=terms)
    if isinstance(reply.value, FileAccepted):
        fields = [each.field for each in reply.value.warnings or () if each.code == IGNORED]
        ignored = [IgnoredElement("ACH", field, f"Instead, {EFFECTS[field]}.") for field in fields]
        report_ignored(service, ignored, source=f"file {reply.value.file}")
    return reply


async def _take(
    service: ServiceHandle, upload: Upload, terms: CallOptions, *, holds_repeats: bool
) -> tuple[Reply, int]:
    """Send an ACH file to its shard. Return the reply and the shard."""
    for _ in check_file_senders_in_steps(terms.caller, upload):
        await asyncio.sleep(0)
    shard = _shard_of(service, upload.beginning(BEGINNING_BYTES))
    if upload.size <= PART_BYTES_MAX:
        command = SubmitFile(b"".join(upload.parts()))
    else:
        command = await _send_parts(service, upload, replace(terms, request_id=NO_ID), shard=shard)
    command = replace(command, holds_repeats=holds_repeats, bank=bank_of(terms.caller) or UNSET)
    return await _send(service, command, shard=shard, terms=terms), shard


async def _send(service: ServiceHandle, command: SubmitFile, *, shard: int, terms: CallOptions) -> Reply:
    """Submit an ACH file. If the reply may be an outdated one cached for its request id, resubmit without it."""
    send = partial(_submit_command, service, command, shard=shard)
    first: Reply | Problem
    try:
        first = reply = await send(terms)
        undecided = reply.value
        if not (
            isinstance(undecided, FileUndecided)
            and await _is_open_again(service, undecided, shard=shard, terms=terms)
        ):
            return reply
    except Problem as refused:
        if terms.request_id == NO_ID or refused.name not in _PASSING:
            raise
        first = refused
    try:
        return await send(replace(terms, request_id=NO_ID))
    except Problem as refused:
        if refused.name != "parts_missing":
            raise
    # The first answer was no old one: a shard forgets the parts of a file when it answers.
    if isinstance(first, Problem):
        raise first
    return first


async def _submit_command(service: ServiceHandle, command: SubmitFile, terms: CallOptions, *, shard: int) -> Reply:
    try:
        return await ACH.submit(service, command, terms, partition=shard)
    except Problem as refused:
        if refused.name != "key_reused" or not command.holds_repeats:
            raise
    # Release 0.9.0 stored the same request without `holds_repeats`. A used key only returns its stored reply.
    return await ACH.submit(service, replace(command, holds_repeats=False), terms, partition=shard)


async def _is_open_again(service: ServiceHandle, undecided: FileUndecided, *, shard: int, terms: CallOptions) -> bool:
    """Return True if an ACH file must be resubmitted to learn its outcome.

    That is so if it was refused temporarily, or so long ago that the reason is gone. An accepted file is known for
    ever.
    """
    try:
        await _submission(service, undecided, shard=shard, terms=terms)
    except Problem as refused:
        return refused.name in _PASSING
    except NotAccepted:
        return False
    except Rejected:
        return True
    return False


async def decided(service: ServiceHandle, undecided: FileUndecided, *, shard: int, terms: CallOptions) -> Reply:
    """Wait for a cross-shard file's outcome, across leader changes.

    Raises OutcomeUnknown if the caller's deadline passes first.
    """
    while True:
        try:
            async with service.partitions[shard].subscribe(undecided.checksum.hex()) as heard:
                told = await _submission(service, undecided, shard=shard, terms=terms)
                while isinstance(told.value, FileUndecided):
                    await heard.event(deadline_s=terms.left_s)
                    told = await _submission(service, undecided, shard=shard, terms=terms)
                return told
        except NotAccepted as error:
            if not terms.left_s:
                detail = f"Not all shards that have batches of the file have answered ({error})."
                raise OutcomeUnknown(detail) from error
            await asyncio.sleep(min(error.retry_after_s, terms.left_s))


async def _submission(service: ServiceHandle, undecided: FileUndecided, *, shard: int, terms: CallOptions) -> Reply:
    """Return an ACH file's current outcome. Raises Problem if it was refused."""
    asked = encode_query(GetSubmission(undecided.checksum))
    answer, token = await read(service, shard, asked, terms=replace(terms, level=STRONG))
    reply = ACH.accepted(decode_reply(answer))
    if isinstance(reply, FileAccepted):
        reply = replace(reply, repeated=undecided.repeated)
    return Reply(reply, token)


def _shard_of(service: ServiceHandle, beginning: bytes) -> int:
    """Return the shard of a file's first batch; 0 if that names no institution, since the file will be refused."""
    place, senders = place_of(service), senders_of(beginning)
    if place.partitions == 1 or not (senders and is_routing_number(senders[0])):
        return 0
    return place.partition_of(senders[0])


async def _send_parts(service: ServiceHandle, upload: Upload, terms: CallOptions, *, shard: int) -> SubmitFile:
    """Upload an ACH file's parts to a shard, and return the command that submits them."""
    parts, bank = 0, bank_of(terms.caller)
    for content in upload.parts():
        await ACH.submit(service, SendPart(upload.checksum, parts, content, bank or UNSET), terms, partition=shard)
        parts += 1
        await asyncio.sleep(_BETWEEN_PARTS_S)
    return SubmitFile(upload=upload.checksum, parts=parts)


_REPEATS: Final = Parameter(
    "repeats",
    "If a batch repeats one of the last days: hold the file until somebody releases it (the default), or warn. "
    "A service that was started with --hold-repeats always holds it.",
)


def file_operations(*, holds_repeats: bool) -> tuple[Operation, ...]:
    """Return the ACH upload operation. With `holds_repeats`, hold duplicate batches even with `repeats=warn`."""
    return (
        Operation(
            method="POST",
            path="/files",
            summary="Submit an ACH file. It is accepted as a whole, or refused with its errors",
            handler=partial(_submit, holds_repeats=holds_repeats),
            body={BYTES: bytes},
            answer={JSON: FileAccepted},
            parameters=(_REPEATS, *COMMAND_PARAMETERS),
            group="ACH",
            needs="write",
            owner=BY_HANDLER,
        ),
    )
