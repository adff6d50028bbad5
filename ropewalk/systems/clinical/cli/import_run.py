"""The order in which an import uploads its resources. It groups them into transactions.

Of several versions of a resource, the newest wins. A resource whose links can't be resolved yet waits in a temporary
file until the other files are loaded. It is then refused if nothing can match one of its conditional references.
Other unresolved links are stored, and reported.

Checked by: tests/systems/clinical/cli/test_clinical.py
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from os import SEEK_END
from typing import IO, Final

import msgspec

from ropewalk.cli import CommandClient
from ropewalk.systems.clinical.cli.import_input import Upload, age_of, name_and_age
from ropewalk.systems.clinical.cli.import_links import BrokenLink, Linked, LinkResolver
from ropewalk.systems.clinical.cli.import_uploads import CONDITIONAL_REFERENCE, UploadResult, upload_group, with_id
from ropewalk.systems.clinical.cli.options import NOTHING
from ropewalk.systems.clinical.fhir.codec import read_roughly
from ropewalk.systems.clinical.site.links import is_conditional
from ropewalk.systems.clinical.site.origins import Age
from ropewalk.systems.clinical.site.resources import CONFLICT_SYSTEM, has_conflict_tag

_TOGETHER: Final = 100
"""Maximum number of resources in one transaction."""

_TOGETHER_BYTES: Final = 2**20
"""A transaction's size limit in bytes, which its last resource may exceed."""

UPLOADS_AT_ONCE: Final = 4
"""Transactions in flight at once, so that one is parsed while another is written."""

_TYPE: Final = re.compile(rb'"resourceType"\s*:\s*"([A-Za-z]+)"')


class ImportTotals(msgspec.Struct):
    loaded: int = 0
    refused: list[str] = []
    older: int = 0
    """The number of versions skipped because a newer one exists."""
    broken_links: list[BrokenLink] | msgspec.UnsetType = msgspec.UNSET
    own: int | msgspec.UnsetType = msgspec.UNSET
    """The number of resources skipped because they are copies of the server's own."""
    deleted: int | msgspec.UnsetType = msgspec.UNSET
    undecided: list[str] | msgspec.UnsetType = msgspec.UNSET
    """The records that have conflicting versions at their source."""
    patient: str | msgspec.UnsetType = msgspec.UNSET
    warnings: list[str] | msgspec.UnsetType = msgspec.UNSET
    documents: dict[str, list[str]] | msgspec.UnsetType = msgspec.UNSET
    """The patients of each unpacked document, by the key of its original."""
    missing: list[str] | msgspec.UnsetType = msgspec.UNSET
    """The records of earlier summaries that their source's latest one lacks, and that stay current."""
    retired: list[str] | msgspec.UnsetType = msgspec.UNSET


class ImportRun:
    """One run of the import. Resources that wait for the targets of their links are kept in the file `spool`."""

    def __init__(
        self,
        client: CommandClient,
        pool: ThreadPoolExecutor,
        spool: IO[bytes],
        show: Callable[[int, ImportTotals], None],
        *,
        existing: set[str] | None,
    ) -> None:
        self._existing = existing
        """The records that may be replaced, besides those that this import stores. None means all."""
        self._client = client
        self._show = show
        self._file = 0
        self._pool = pool
        self._spool = spool
        self._links = LinkResolver(client)
        self._total = ImportTotals()
        self._undecided: set[str] = set()
        self._warnings: dict[str, tuple[str, int]] = {}
        """The first place of each of the server's warnings, and its count. All records of a source may have one."""
        self._latest: dict[str, int] = {}
        """The number of the last upload that replaces each resource. A bundle counts once it is applied."""
        self._waiting: list[tuple[Upload, int, int]] = []
        """The uploads with unresolved links, each with the offset and size of its content in the spool file."""

    def run(self, items: Iterable[Upload]) -> ImportTotals:
        """Load the files, and return the outcome."""
        self._send(self._newest(items))
        self._retry()
        self._refuse_dangling()
        # Resources that refer to each other in a circle can be linked only once they are stored.
        resources = self._take_waiting(transactions=False)
        self._send(self._unspooled(resources), may_wait=False)
        self._retry()
        self._send(self._unspooled(self._take_waiting()), may_wait=False)
        self._relink(self._unspooled(resources))
        self._total.broken_links = self._links.broken() or msgspec.UNSET
        self._total.undecided = sorted(self._undecided) or msgspec.UNSET
        self._total.warnings = [
            f"{where}{f' and {count - 1:,} more' if count > 1 else ''}: {text}"
            for text, (where, count) in self._warnings.items()
        ]
        return self._total

    def _newest(self, items: Iterable[Upload]) -> Iterator[Upload]:
        """Yield the files' resources and bundles, skipping any version that is older than one already seen."""
        ages: dict[str, Age] = {}
        for number, each in enumerate(items):
            name, age = ("", Age()) if each.kind else name_and_age(each)
            if name in ages and age.is_before(ages[name]):
                self._total.older += 1
                continue
            if name:
                ages[name], self._latest[name] = age, number
                self._links.declare(name, each.url)
            yield each._replace(names=frozenset((name,)) if name else each.names, number=number)

    def _retry(self) -> None:
        """Retry the uploads that had unresolved links, until a round loads none."""
        loaded = -1
        while self._waiting and loaded < self._total.loaded + self._total.older:
            loaded = self._total.loaded + self._total.older
            self._send(self._unspooled(self._take_waiting()))

    def _refuse_dangling(self) -> None:
        """Refuse the waiting uploads with a conditional reference to a type that no other waiting one has.

        A copy of a stored record is kept: its server has accepted the reference, and the record must not get lost.
        """
        waiting = self._take_waiting()
        types = [{*map(bytes.decode, _TYPE.findall(each.content))} for each in self._unspooled(waiting)]
        counts = Counter(type_ for each in types for type_ in each)
        for entry, own, sent in zip(waiting, types, self._unspooled(waiting), strict=True):
            failures = self._linked(sent).failures if sent.kind or age_of(sent.content) == Age() else {}
            searched = {link: link.partition("?")[0] for link in failures if is_conditional(link)}
            # The entries of a batch may create each other's targets.
            dangling = [link for link, it in searched.items() if counts[it] == (it in own and not sent.kind)]
            if dangling:
                text = f"The link {dangling[0]} {failures[dangling[0]]} Import its target too, or first."
                self._total.refused.append(f"{sent.where}: {text}")
            else:
                self._waiting.append(entry)

    def _send(self, items: Iterable[Upload], *, may_wait: bool = True) -> None:
        self._links.forget_failures()
        for groups in _rounds(self._groups(self._ready(items, may_wait=may_wait))):
            load = partial(upload_group, self._client, may_wait=may_wait)
            guarded = [[self._guarded(each) for each in group] for group in groups]
            for group, result in zip(groups, [*self._pool.map(load, guarded)], strict=True):
                self._record(result)
                self._file = max(self._file, group[0].file)
                self._show(self._file, self._total)
                if result.is_early:
                    self._wait(group[0])
                if result.parts:
                    self._latest.update(dict.fromkeys(group[0].names, group[0].number))
                    for part in result.parts:
                        self._links.declare(min(part.names), part.url)
                    if self._existing is not None:
                        # The check doesn't know the ids that these got from their URNs.
                        self._existing.update(name for part in result.parts for name in part.names)
                    self._send(result.parts, may_wait=may_wait)

    def _guarded(self, sent: Upload) -> Upload:
        """Keep a resource from replacing one that another source has created since the check."""
        name = min(sent.names, default="")
        is_new = self._existing is not None and not (name in self._existing or self._links.is_stored(name))
        return sent._replace(is_new=is_new)

    def _ready(self, items: Iterable[Upload], *, may_wait: bool) -> Iterator[Upload]:
        """Yield uploads with their links resolved. Defer unresolved ones if `may_wait`, and skip superseded ones."""
        for each in items:
            replaced = [name for name in each.names if self._latest.get(name, 0) > each.number]
            if replaced and each.kind:
                text = f"It refers to a later file, but {min(replaced)} has changed since. Put that file first."
                self._total.refused.append(f"{each.where}: {text}")
            elif replaced:
                self._total.older += 1
            elif (linked := self._linked(each)).failures and may_wait:
                self._wait(each)
            else:
                yield each._replace(
                    content=msgspec.Raw(linked.content), targets=linked.targets, failures=linked.failures
                )

    def _linked(self, sent: Upload) -> Linked:
        return self._links.resolve(bytes(sent.content), kind=sent.kind)

    def _groups(self, items: Iterable[Upload]) -> Iterator[list[Upload]]:
        """Group the uploads into requests, each with resources of one file or a single bundle."""
        resources, size, file = dict[str, Upload](), 0, 0
        for each in items:
            is_alone = each.kind != "" or len(each.content) > _TOGETHER_BYTES
            if resources and (
                is_alone or each.file != file or len(resources) == _TOGETHER or size >= _TOGETHER_BYTES
            ):
                yield [*resources.values()]
                resources, size = {}, 0
            if is_alone:
                yield [each]
                continue
            name, file = min(each.names, default=each.where), each.file
            if name in resources:
                self._total.older += 1
                size -= len(resources.pop(name).content)
            resources[name] = each
            size += len(each.content)
        if resources:
            yield [*resources.values()]

    def _record(self, result: UploadResult) -> None:
        self._total.loaded += len(result.stored) - result.older
        self._total.older += result.older
        self._total.refused += result.refused
        for where, text in result.warnings:
            first, count = self._warnings.get(text, (where, 0))
            self._warnings[text] = first, count + 1
        for url, key in result.stored:
            self._links.note_stored(key, url)
        for each in result.accepted:
            if not each.kind and _is_undecided(bytes(each.content)):
                self._undecided |= each.names
            self._links.expect(each.where, each.targets)
            self._links.report(each.where, each.failures)
            for name in each.names if each.kind else ():
                self._latest[name] = max(each.number, self._latest.get(name, 0))

    def _relink(self, items: Iterable[Upload]) -> None:
        """Upload stored resources again if more of their links can be resolved now."""
        self._links.forget_failures()
        for each in items:
            name = "" if each.kind else min(each.names, default="")
            if not self._links.is_stored(name) or self._latest.get(name, 0) > each.number:
                continue
            linked = self._linked(each)
            if len(linked.failures) < len(self._links.reported(each.where)):
                result = upload_group(
                    self._client, [each._replace(content=msgspec.Raw(linked.content))], may_wait=False
                )
                if result.stored:
                    self._links.report(each.where, linked.failures)

    def _wait(self, sent: Upload) -> None:
        # With an id, a resource can be written again once its links resolve.
        sent = sent if sent.kind else with_id(sent)
        offset = self._spool.seek(0, SEEK_END)
        self._waiting.append((sent._replace(content=NOTHING), offset, self._spool.write(sent.content)))

    def _take_waiting(self, *, transactions: bool = True) -> list[tuple[Upload, int, int]]:
        """Remove and return the uploads deferred for unresolved links, in input order."""
        waiting = sorted(self._waiting, key=lambda each: each[0].number)
        self._waiting = [each for each in waiting if each[0].kind == "transaction" and not transactions]
        return [each for each in waiting if each[0].kind != "transaction" or transactions]

    def _unspooled(self, waiting: Sequence[tuple[Upload, int, int]]) -> Iterator[Upload]:
        for sent, offset, size in waiting:
            self._spool.seek(offset)
            yield sent._replace(content=msgspec.Raw(self._spool.read(size)))


def _is_undecided(content: bytes) -> bool:
    return CONFLICT_SYSTEM.encode() in content and has_conflict_tag(read_roughly(content))


def _rounds(groups: Iterator[list[Upload]]) -> Iterator[list[list[Upload]]]:
    """Yield batches of groups that can be sent concurrently.

    No two groups in a batch replace the same resource, and transactions with conditional references are not mixed
    with other groups.
    """
    some, names, depends = list[list[Upload]](), set[str](), False
    for group in groups:
        own = {name for each in group for name in each.names}
        is_dependent = group[0].kind != "" and CONDITIONAL_REFERENCE.search(group[0].content) is not None
        if some and (len(some) == UPLOADS_AT_ONCE or not names.isdisjoint(own) or is_dependent != depends):
            yield some
            some, names = [], set()
        some.append(group)
        names, depends = names | own, is_dependent
    if some:
        yield some
