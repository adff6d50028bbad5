"""The stored identity of each service's data, and the hold on data that was restored or copied.

    engine        where the `DataRecord` is, as JSON
    SQLite        identity.json. The empty file origin.txt is never written, and so shows whether it was copied
    PostgreSQL    a row of ropewalk.records: see `ropewalk.storage.postgresql.identity`
    NATS          the subject rw.needs.identity

The identity is random. Names of hosts, paths and the identifiers of databases and streams play no part, since they
change with a new container, a mount or an upgrade of the engine.

Promise:    data that starts where it ran before keeps its identity, and gets no hold. Neither does data that has no
            record yet.
Not given:  noticing a physical clone of a disk or database. Its archive does that: see `archive.outdated_data`.
Checked by: tests/storage/test_identity.py
"""

import asyncio
import fcntl
import os
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Final, Literal, Protocol, cast

import msgspec
from msgspec.structs import replace

from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown
from ropewalk.host.file_origin import FileOrigin, origin_of
from ropewalk.host.folders import exists, sync_path, write_private
from ropewalk.host.system import now_ns, random_bytes
from ropewalk.storage.local.files import usable

RECORD_FILE: Final = "identity.json"
_ORIGIN_FILE: Final = "origin.txt"
_LOCK_FILE: Final = ".identity.lock"


class DataIdentity(msgspec.Struct, frozen=True):
    """The identity of one service's data. Restores and copies keep its `id`, and each gets a new `branch`."""

    id: str
    branch: str = ""


class Hold(msgspec.Struct, frozen=True, omit_defaults=True):
    """The reason why data does no background work. With `takes_writes`, it accepts writes that its archive lacks.

    `evidence` says how a copy was noticed. `is_resume_requested` is set by `ropewalk resume`, until a node has asked
    whether the original still runs.
    """

    cause: Literal["restored", "copied"]
    since_ns: int
    takes_writes: bool = False
    evidence: str = ""
    is_resume_requested: bool = False


class ServiceRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """What an engine stores about one service's data, beside its logs.

    `is_resuming` is set when the hold ends, until a node has marked the archive and released the timers. `claims` are
    the ids of the archive's marks that admit this data. `archived_to` is the archive that has had it. On a shared
    engine, `positions` has each partition's position when a node last started it. `stamp` is that of the last
    step which this data has begun to upload to an archive.
    """

    identity: DataIdentity
    hold: Hold | None = None
    is_resuming: bool = False
    claims: tuple[str, ...] = ()
    archived_to: str = ""
    positions: Mapping[int, int] = {}
    stamp: int = 0

    def held(self, hold: Hold) -> ServiceRecord:
        """Return the record of a copy of this data."""
        return ServiceRecord(replace(self.identity, branch=new_id()), hold, claims=self.claims)


class DataRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """The records of an engine's services by name, and for a folder the `origin` of its file origin.txt."""

    services: Mapping[str, ServiceRecord] = {}
    origin: FileOrigin | None = None

    def of(self, names: Collection[str]) -> list[ServiceRecord]:
        """Return the records of those of the named services that it has."""
        return [each for name, each in self.services.items() if name in names]

    def changing(self, names: Collection[str], change: Callable[[ServiceRecord], ServiceRecord]) -> DataRecord:
        """Return the record with a change to those of the named services that it has."""
        services = {name: change(each) if name in names else each for name, each in self.services.items()}
        return replace(self, services=services)

    def without(self, names: Collection[str]) -> DataRecord:
        """Return the record without the named services, whose data is lost."""
        return replace(self, services={name: each for name, each in self.services.items() if name not in names})

    def including(self, names: Collection[str]) -> DataRecord:
        """Return the record with a new identity for each of the named services that has none."""
        added = {name: ServiceRecord(DataIdentity(new_id())) for name in names if name not in self.services}
        return replace(self, services={**self.services, **added})


class IdentityRegister(Protocol):
    """The port that stores an engine's encoded `DataRecord`. An engine has it as `identity_register`."""

    async def read(self) -> bytes:
        """Return the content, which is empty if none was ever stored."""
        ...

    async def swap(self, old: bytes, new: bytes) -> bool:
        """Store `new` if the content is still `old`, and return whether it was."""
        ...


class MemoryRegister:
    """An in-memory `IdentityRegister`."""

    def __init__(self) -> None:
        self._content = b""

    async def read(self) -> bytes:
        return self._content

    async def swap(self, old: bytes, new: bytes) -> bool:
        if self._content != old:
            return False
        self._content = new
        return True


class FolderRegister:
    """The `IdentityRegister` of a data folder. It has its own lock, so a command can use it beside a running node."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    async def read(self) -> bytes:
        with usable(self._folder):
            return self._read()

    async def swap(self, old: bytes, new: bytes) -> bool:
        # A node with an archive writes twice a second, and must not wait for the disk in its event loop.
        return await asyncio.to_thread(self._swap, old, new)

    def _swap(self, old: bytes, new: bytes) -> bool:
        file = self._folder / RECORD_FILE
        with usable(self._folder), (self._folder / _LOCK_FILE).open("ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if self._read() != old:
                return False
            # The server must still be able to read it after a command of root.
            write_private(file, new, keeps_owner=bool(old) and os.geteuid() == 0)
        return True

    def _read(self) -> bytes:
        file = self._folder / RECORD_FILE
        return file.read_bytes() if exists(file) else b""

    def origin(self) -> FileOrigin:
        """Return the origin of the folder's file origin.txt, which is created if it is missing."""
        file = self._folder / _ORIGIN_FILE
        with usable(self._folder):
            if not exists(file):
                # Without content, it needs no free space.
                file.touch()
                sync_path(file)
            return origin_of(file)


def register_of(engine: object) -> IdentityRegister | None:
    """Return an engine's register. A plug-in without one gets its folder's, unless its logs are shared."""
    if (register := getattr(engine, "identity_register", None)) is not None:
        return cast(IdentityRegister, register)
    folder = getattr(engine, "folder", None)
    return None if folder is None or hasattr(engine, "switchboard") else FolderRegister(folder)


def new_id() -> str:
    """Return 16 random hexadecimal digits."""
    return random_bytes(8).hex()


async def read_record(register: IdentityRegister) -> DataRecord:
    """Return the stored record. Raises Damaged if it can't be decoded."""
    return _decoded(await register.read())


async def update_record(register: IdentityRegister, change: Callable[[DataRecord], DataRecord]) -> DataRecord:
    """Apply a change to the stored record atomically, and return the result."""
    while True:
        old = _decoded(stored := await register.read())
        new = change(old)
        if new == old or await register.swap(stored, msgspec.json.encode(new)):
            return new


async def identify(register: IdentityRegister, names: Collection[str]) -> DataRecord:
    """Return the record at a start, with an identity for each named service.

    Full storage doesn't prevent the start. A new identity is then left out, since it would not last.
    """
    record = await read_record(register)
    try:
        record = located(record, register)
        return await update_record(register, lambda stored: located(stored, register).including(names))
    except NotAccepted, OutcomeUnknown:
        return record


async def resume_all(register: IdentityRegister, *, force: bool = False) -> bool:
    """Resume all services, also in a copied folder that has never started. Return whether any was held.

    Without `force`, that is a request, which a node grants unless the original still writes to its archive.
    """
    record = await update_record(register, lambda stored: located(stored, register))
    await update_record(register, lambda stored: (resumed if force else requested)(stored, stored.services))
    return any(each.hold for each in record.services.values())


def requested(record: DataRecord, names: Collection[str], *, is_requested: bool = True) -> DataRecord:
    """Return a record in which the named services have a request to end their hold, or no longer have it."""

    def request(each: ServiceRecord) -> ServiceRecord:
        return replace(each, hold=replace(each.hold, is_resume_requested=is_requested)) if each.hold else each

    return record.changing(names, request)


def resumed(record: DataRecord, names: Collection[str]) -> DataRecord:
    """Return a record in which the named services are no longer held, and have a claim for their archive."""
    claim = new_id()

    def resume(each: ServiceRecord) -> ServiceRecord:
        # The archive has the earlier claim until a node has marked it.
        return replace(each, hold=None, is_resuming=True, claims=(*each.claims[-1:], claim)) if each.hold else each

    return record.changing(names, resume)


def located(record: DataRecord, register: IdentityRegister) -> DataRecord:
    """Return a record with its folder's present origin. If the folder is a copy, all its services are held."""
    if not isinstance(register, FolderRegister):
        return record
    origin = register.origin()
    if record.origin is not None and not record.origin.is_same_file(origin):
        record = copied(record, Hold("copied", now_ns()))
    return replace(record, origin=origin)


def copied(record: DataRecord, hold: Hold) -> DataRecord:
    """Return the record of a copy of all services. One that was held keeps its reason, but no request to resume."""
    record = requested(record, record.services, is_requested=False)
    return record.changing(record.services, lambda each: each.held(each.hold or hold))


def _decoded(stored: bytes) -> DataRecord:
    try:
        return msgspec.json.decode(stored, type=DataRecord) if stored else DataRecord()
    except msgspec.DecodeError as error:
        raise Damaged(
            f"The stored identity of the data is damaged ({error}). Restore a backup. In a data folder you can also "
            f"delete {RECORD_FILE}: the data then starts under a new identity, and runs its background work."
        ) from error
