"""A site's search index.

It follows the site's log, and is stored in a separate file that may be deleted at any time. A search first brings it
up to date, so it finds everything that was acknowledged before. A background thread writes the file, so requests are
not blocked.

Checked by: tests/systems/clinical/test_searching.py
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from ropewalk.core import (
    NO_ID,
    STALLED_S,
    Event,
    Finding,
    NumberedEvent,
    Request,
    checksum,
    decode_value,
    encode_message,
    encode_value,
)
from ropewalk.errors import NotAccepted
from ropewalk.host import RetryLoop, WorkThread, is_set_within
from ropewalk.http import OperationRelay
from ropewalk.replication.sites import CHANGED, Known
from ropewalk.runtime import FeedPage, ServiceHandle
from ropewalk.storage import ANY_STALENESS, STRONG, IndexDocument, IndexProgress, IndexRange, InvertedIndex
from ropewalk.systems.clinical.fhir.codec import read_roughly
from ropewalk.systems.clinical.fhir.index_entries import index
from ropewalk.systems.clinical.fhir.search import SIBLING, Search
from ropewalk.systems.clinical.machine.audit_trail import Line
from ropewalk.systems.clinical.machine.identities import may_have_entries, patient_names, subject_names
from ropewalk.systems.clinical.machine.machine import ASK_UNINDEXED
from ropewalk.systems.clinical.machine.messages import IndexConsents, Preserved
from ropewalk.systems.clinical.machine.versions import Versions, is_conflict, text_of, version_id
from ropewalk.systems.clinical.search.match_rules import Demographics
from ropewalk.systems.clinical.search.search import (
    ABOUT,
    ALL,
    AT_SOURCE,
    BLOCK,
    EVENT,
    EVENTS_FOUND_BY,
    HAS_LINK,
    IN_CONFLICT,
    INDIRECT,
    NAMED,
    Matches,
    matches_of,
    number_in,
)
from ropewalk.systems.clinical.site.events import is_record, lines_of, records_in
from ropewalk.systems.clinical.site.feed import feed_end, known_at
from ropewalk.systems.clinical.site.origins import origins_of
from ropewalk.systems.clinical.site.requests import IN_BUNDLE, OF_OPERATOR
from ropewalk.systems.clinical.site.resources import is_undecided, siblings_in

_FORM: Final = "7"
"""The version of the entry format. Incrementing it makes every site rebuild its index."""

_TOGETHER: Final = 1_024
"""The most resources written to the index in one batch, in which they share pages of the file."""

_TRAIL_TOGETHER: Final = 256
"""The batch size for indexing audit events. It is small, since preparing a batch delays requests."""

_TRAIL_BEHIND_MAX: Final = 16_384
"""How many audit events may be unindexed before the index counts as lagging.

A search indexes that many in a second or two.
"""

_AT_ONCE: Final = 32
_AT_ONCE_BEHIND: Final = 256
"""Resources read per turn of the event loop, so that no request waits more than a millisecond or two.

A lagging index takes longer turns. Otherwise writers would outpace it, and searches would have to wait.
"""

_BEHIND_MAX: Final = 64
"""How many changes the index may lag before transactions wait for it.

Otherwise searches would wait after a bulk load.
"""

_CONFLICTS_COUNTED: Final = 1_000

_GATHER_S: Final = 0.1
"""How long changes accumulate before they are indexed, since batches are cheaper. Searches don't wait for this."""

_Entries = tuple[tuple[str, str], ...]

_SAME_BYTES: Final = 1_024
"""Maximum size of a cached group of audit event members. A search's event lists every patient returned."""

_MEMBERS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])

_WAIT_S: Final = 1.0
_KEYS: Final = 1_000


class Finder:
    """One site's search index, open while its node runs."""

    def __init__(self, path: Path | None) -> None:
        self.relay = OperationRelay("index", scope_keys=(IN_BUNDLE, OF_OPERATOR))
        """The way to the one node of a site that has the index, since cursors and `deciding` hold only there."""
        self._path = path
        self._store: InvertedIndex | None = None
        self._taking = asyncio.Lock()
        self._thread: WorkThread | None = None
        self._is_checked = False
        """True once the index is verified to match the node's log."""
        self._is_near = asyncio.Event()
        self._is_near.set()
        self.deciding = asyncio.Lock()
        """The lock that a conditional request holds from its search until its change is written."""

    async def follow(self, node: ServiceHandle) -> None:
        """Keep the index up to date while the node runs. Errors are logged and retried."""
        self._taking, self.deciding, self._is_near = asyncio.Lock(), asyncio.Lock(), asyncio.Event()
        self._is_near.set()
        # The supervisor: whatever stops the index must not stop the exchange, which runs next to it.
        retries = RetryLoop(f"{node.name}: the search index is behind: ", pause_s=_WAIT_S, on=Exception)
        try:
            with node.cluster.attention.watching(partial(self._findings, node.name, retries)):
                while True:
                    await retries.run(partial(self._index_or_wait, node))
        finally:
            if self._thread is not None:
                # It ends what it has begun.
                self._thread.close()
                self._thread = None
            self._is_near.set()
            if self._store is not None:
                self._store.close()
            self._store = None

    def _findings(self, name: str, retries: RetryLoop) -> Iterator[Finding]:
        if retries.failure is not None:
            problem, reason = f"The search index of {name} can't be updated.", "Searches may fail."
            yield Finding("search_index", name, problem, reason, "See the node's log.", patience_s=STALLED_S)
        if self._store is None or self._store.is_damaged:
            return
        if count := self._store.count([IndexRange(IN_CONFLICT)], limit=_CONFLICTS_COUNTED):
            yield Finding(
                "conflicts",
                name,
                f"Records with conflicting versions at {name}: {count:,}{'+' * (count == _CONFLICTS_COUNTED)}.",
                "Sites have changed them independently, here or at their source. A read shows only the newest.",
                "See `ropewalk clinical conflicts`, then use `ropewalk clinical resolve`.",
            )

    async def _index_or_wait(self, node: ServiceHandle) -> None:
        try:
            store = await self._opened()
            if taken := await self._take(node, store):
                await asyncio.sleep(_GATHER_S if taken < _TRAIL_TOGETHER else 0.0)
            else:
                await node.partitions[0].read_events(store.progress.after, limit=1, wait_s=_WAIT_S)
        except Exception:
            # Nobody waits for an index that can't go on.
            self._is_near.set()
            raise

    async def _opened(self) -> InvertedIndex:
        """Return the index. Replace a corrupt one with an empty one, once no write is in progress."""
        if self._store is not None and self._store.is_damaged:
            async with self._taking:
                if self._store is not None and self._store.is_damaged:
                    self._store.put_aside()
                    self._store = None
        if self._store is None:
            self._store, self._is_checked = InvertedIndex(self._path, form=_FORM), False
        return self._store

    async def caught_up(self, node: ServiceHandle, *, trail: bool = False) -> InvertedIndex:
        """Update the index with all current records, and with `trail` all audit events, and return it.

        Raises NotAccepted if the index is not open.
        """
        if self._store is None:
            raise NotAccepted(f"The search index of {node.name} is not open.")
        store = await self._opened()
        last, known = await feed_end(node)
        if _Marks.of(store.progress).base != _base_mark(known):
            # Another site's whole state has arrived, which adds no event.
            await self._take(node, store)
        beside = (await lines_of(node, 0, 0)).count if trail else 0
        while not self._is_checked or store.progress.after < last or store.progress.beside < beside:
            await self._take(node, store)
        return store

    async def before_purge(self, node: ServiceHandle) -> None:
        """Index the changes that a purge is about to forget, which saves a rebuild."""
        if self._store is not None:
            await self.caught_up(node)

    async def purge(self, node: ServiceHandle) -> None:
        """Remove from the index's files all that the records no longer have."""
        for damaged in self._path.parent.glob(f"{self._path.name}*.damaged*") if self._path else ():
            damaged.unlink(missing_ok=True)
        if self._store is not None:
            store = await self.caught_up(node)
            async with self._taking:
                await self._done(store, store.rewrite)
        elif self._path is not None:
            # This node serves no searches now. It builds the index again when it does.
            for suffix in ("", "-wal", "-shm"):
                Path(f"{self._path}{suffix}").unlink(missing_ok=True)

    async def keep_up(self, within_s: float) -> None:
        """Wait up to `within_s` for the index to nearly catch up. A rebuild may take minutes."""
        await is_set_within(self._is_near, within_s)

    async def find(self, node: ServiceHandle, search: Search, *, after: str = "", count: int) -> Matches:
        """Bring the index up to date, and return a page of matches."""
        store = await self.caught_up(node, trail=search.type == EVENT)
        return await matches_of(store, search, after=after, count=count)

    async def count(self, node: ServiceHandle, type_: str) -> int:
        """Return how many resources of a type there are."""
        return (await self.caught_up(node)).count([IndexRange(type_)], limit=ALL)

    async def conflicts(self, node: ServiceHandle, *, after: str, limit: int) -> tuple[list[str], str | None]:
        """Return a page of the keys of records with conflicting versions, and the next page's cursor."""
        store = await self.caught_up(node)
        numbers = store.numbers([IndexRange(IN_CONFLICT)], after=number_in(after), limit=limit + 1)
        keys = [found.key for found in store.read(numbers[:limit])]
        return keys, str(numbers[limit - 1]) if len(numbers) > limit else None

    async def _take(self, node: ServiceHandle, store: InvertedIndex) -> int:
        """Index the next batch of changes and audit events. Return its size, or 0 if there was nothing to do."""
        async with self._taking:
            if store is not self._store:
                raise NotAccepted(f"The search index of {node.name} is being made again. Retry later.")
            partition, progress = node.partitions[0], store.progress
            base = _base_mark(await known_at(node))
            kept, marks = await partition.read_events(None), _Marks.of(progress)
            is_behind = marks.base != base or progress.after + 1 < kept.oldest
            if is_behind or not (self._is_checked or await _is_of_log(node, progress, kept)):
                # Not all changes are there one by one: some came with a whole state, or are kept no more. Or the log
                # was restored, and is older than the index or another one.
                await self._done(store, store.begin)
                async for some in _all(node):
                    await self._done(store, partial(store.write, some, IndexProgress()))
                # The last event is read again, which gives its mark.
                after = max(kept.last, kept.oldest) - 1
                await self._done(store, partial(store.write, (), IndexProgress(after, 0, base)))
                self._is_checked = True
                return _TOGETHER
            self._is_checked = True
            page = await partition.read_events(progress.after, limit=_TOGETHER)
            after, keys = progress.after, dict[str, None]()
            for each in page.events:
                if each.event.kind == CHANGED:
                    keys.update(dict.fromkeys(records_in(each.event.data)))
                after = each.number
                if len(keys) >= _TOGETHER:
                    break
            trail = await lines_of(node, progress.beside, _TRAIL_TOGETHER)
            is_behind = after < kept.last or trail.count - progress.beside > _TRAIL_BEHIND_MAX
            at_once = _AT_ONCE_BEHIND if is_behind else _AT_ONCE
            documents = await _documents(node, [*keys], at_once=at_once)
            for start in range(0, len(trail.lines), at_once):
                await asyncio.sleep(0)
                documents += [_event(each.event) for each in trail.lines[start : start + at_once]]
            if after == progress.after and not documents:
                return 0
            marks = marks.moved(page.events, trail.lines, after=after)
            now = IndexProgress(after, progress.beside + len(trail.lines), "/".join(marks))
            await self._done(store, partial(store.write, documents, now))
            if kept.last - after > _BEHIND_MAX:
                self._is_near.clear()
            else:
                self._is_near.set()
            return max(len(documents), 1)

    async def _done(self, store: InvertedIndex, work: Callable[[], None]) -> None:
        """Run `work` in the index's thread, or inline if the index does not support concurrent reads."""
        if not store.is_read_apart:
            work()
            return
        if self._thread is None:
            self._thread = WorkThread("search index")
        await self._thread.do(work)


class _Marks(NamedTuple):
    """Checksums that tie an index to its log: of the base state, the last indexed event and the last audit line.

    Indexes of earlier releases have only the first.
    """

    base: str
    event: str = ""
    line: str = ""

    @classmethod
    def of(cls, progress: IndexProgress) -> _Marks:
        return cls(*progress.base.split("/"))

    def moved(self, events: Sequence[NumberedEvent], lines: Sequence[Line], *, after: int) -> _Marks:
        """Return the checksums after indexing `lines`, and `events` up to the number `after`."""
        event = next((_mark_of(each.event) for each in events if each.number == after), self.event)
        return _Marks(self.base, event, _mark_of(lines[-1]) if lines else self.line)


def _base_mark(known: Known) -> str:
    return checksum(encode_value(known.base)).hex() if known.base else ""


def _mark_of(entry: Event | Line) -> str:
    """Return a checksum that an index stores. It covers the fields that an event had in 0.9.0."""
    marked = (entry.kind, entry.subject, entry.data, entry.stamp) if isinstance(entry, Event) else entry
    return checksum(encode_value(marked)).hex()


async def _is_of_log(node: ServiceHandle, progress: IndexProgress, kept: FeedPage) -> bool:
    """Return False if an index is ahead of the node's log, or was built from another log."""
    marks = _Marks.of(progress)
    if progress.after > kept.last:
        return False
    if marks.event and progress.after >= kept.oldest:
        page = await node.partitions[0].read_events(progress.after - 1, limit=1)
        if [_mark_of(each.event) for each in page.events] != [marks.event]:
            return False
    if not progress.beside:
        return True
    lines = (await lines_of(node, progress.beside - 1, 1)).lines
    return lines != [] and marks.line in ("", _mark_of(lines[0]))


async def _all(node: ServiceHandle) -> AsyncIterator[list[IndexDocument]]:
    """Yield all resources of a site as index documents, in batches."""
    after: str | None = None
    while True:
        keys, _ = await node.partitions[0].keys(after=after, limit=_KEYS, level=ANY_STALENESS, deadline_s=60.0)
        yield await _documents(node, keys)
        if len(keys) < _KEYS:
            return
        after = keys[-1]


async def _documents(node: ServiceHandle, keys: Sequence[str], *, at_once: int = _AT_ONCE) -> list[IndexDocument]:
    """Return the index documents for the current versions of these resources."""
    documents: list[IndexDocument] = []
    for start in range(0, len(keys), at_once):
        if start:
            await asyncio.sleep(0)
        asked = [key for key in keys[start : start + at_once] if is_record(key)]
        answers = await node.partitions[0].read_snapshot(partial(_answers, asked))
        found = {key: decode_value(each, Versions | None) or () for key, each in zip(asked, answers, strict=True)}
        await _index_consents(node, found)
        documents += [_document(key, versions) for key, versions in found.items()]
    return documents


async def _index_consents(node: ServiceHandle, found: Mapping[str, Versions]) -> None:
    """Add the consent index entries that these resources lack.

    An earlier release wrote them, or two sites wrote a patient and a consent concurrently.
    """
    keys = [key for key, versions in found.items() if may_have_entries(key, versions)]
    if not keys:
        return
    left = missing = await node.partitions[0].read_snapshot(partial(_unindexed, keys))
    while left:
        done = await node.partitions[0].submit([Request(NO_ID, encode_message(IndexConsents(left)))])
        left = decode_value(done.replies[0] or b"", Preserved).left
    if missing and missing == await node.partitions[0].read_snapshot(partial(_unindexed, missing), level=STRONG):
        raise NotAccepted(
            f"The leader of {node.name} runs an earlier release, which can't index consents. Upgrade it."
        )


def _unindexed(keys: Sequence[str], answer: Callable[[bytes], bytes], _: int) -> tuple[str, ...]:
    return tuple(decode_value(answer(ASK_UNINDEXED + encode_value(keys)), list[str]))


def _answers(keys: Sequence[str], answer: Callable[[bytes], bytes], _: int) -> list[bytes]:
    return [answer(encode_value(key)) for key in keys]


def _document(key: str, versions: Versions) -> IndexDocument:
    patients = dict.fromkeys(patient for version in versions for patient in version.patients)
    entries = [(HAS_LINK, "")] if key.startswith("Patient/") and len(patients) > 1 else []
    if not any(each.content for each in versions):
        return IndexDocument(key, "", entries)
    entries += [(ABOUT, each) for each in patients]
    if any(map(patient_names, versions)):
        entries.append((INDIRECT, key.partition("/")[0]))
        entries += [(NAMED, name.value) for each in versions for name in subject_names(each)]
    if not is_conflict(versions):
        if is_undecided(versions):
            entries.append((IN_CONFLICT, ""))
        # Searches compare decimals as floats.
        return IndexDocument(key, version_id(versions), _entries(key, read_roughly(text_of(versions))) + entries)
    # Each version needs the entries of the whole record, since they decide who may find it.
    shared = [(f"{key.partition('/')[0]}.{SIBLING[0]}", SIBLING[1]), (IN_CONFLICT, ""), *entries]
    entries = [entry for each in siblings_in(versions) for entry in shared + _entries(key, each)]
    return IndexDocument(key, version_id(versions), entries)


def _event(event: str) -> IndexDocument:
    """Build an audit event's index document. Events share most members, so their entries are cached in groups."""
    members, encode = _MEMBERS.decode(event), msgspec.json.encode
    id_, recorded, entity = members.pop("id"), members.pop("recorded"), members.pop("entity", None)
    groups = [
        _entries_of(encode({"id": id_})),
        _latest_entries_of(encode({"recorded": recorded})),
        _shared_entries(encode(members)),
    ]
    if entity is not None:
        groups.append(_shared_entries(encode({"entity": entity})))
    found_by, others = [(EVENT, "")], list[tuple[str, str]]()
    for searchable, rest in groups:
        found_by += searchable
        others += rest
    return IndexDocument(f"{EVENT}/{msgspec.json.decode(id_)}", "", found_by, others)


def _shared_entries(members: bytes) -> tuple[_Entries, _Entries]:
    return (_same_entries_of if len(members) <= _SAME_BYTES else _entries_of)(members)


def _entries_of(members: bytes) -> tuple[_Entries, _Entries]:
    """Return the entries of a JSON object with members of an audit event: the searchable ones, and the others."""
    entries = [(f"{EVENT}.{at}", key) for at, key in index({"resourceType": EVENT, **msgspec.json.decode(members)})]
    return (
        tuple([each for each in entries if each[0] in EVENTS_FOUND_BY]),
        tuple([each for each in entries if each[0] not in EVENTS_FOUND_BY]),
    )


_same_entries_of = lru_cache(maxsize=4_096)(_entries_of)
# The events of one log record have the same time, which no later event has.
_latest_entries_of = lru_cache(maxsize=1)(_entries_of)


def _entries(key: str, resource: dict[str, Any]) -> list[tuple[str, str]]:
    """Return a resource's entries, prefixed with its type, plus one entry that all resources of the type share."""
    type_ = key.partition("/")[0]
    blocks = [(BLOCK, each) for each in Demographics.of(resource).blocking_keys()] if type_ == "Patient" else []
    renamed = [(AT_SOURCE, each.key) for each in origins_of(resource)[-1:] if each.key != key] if "." in key else []
    return [(type_, ""), *[(f"{type_}.{name}", each) for name, each in index(resource)], *blocks, *renamed]
