"""Import of a product CSV: products go to the catalogue, and the quantities of new SKUs to stock.

    imported = await import_file(node, file, terms)         {"variants": 5, "errors": [{"line", "column", "message"}]}

Importing a file again changes only what differs from it, so an interrupted import can simply be sent again. The whole
file is read before the first batch is written, since a product's bad row may be the last. Other requests are served
between batches.

Promise:    a quantity counts only once, when its SKU is new: units sold since then do not come back. Memory is
            bounded by a block, whatever the size of the file.
Checked by: tests/systems/commerce/catalogue/test_csv_routes.py, tests/systems/commerce/catalogue/test_csv_reader.py
"""

import asyncio
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence, Set
from tempfile import SpooledTemporaryFile
from typing import IO, Final, cast

import msgspec

from ropewalk.core import DEADLINE_MAX_S, Checksum
from ropewalk.host import open_tasks
from ropewalk.http import CallOptions, report_ignored
from ropewalk.runtime import Reply, ServiceHandle
from ropewalk.storage import STRONG
from ropewalk.systems.commerce.catalogue import service as catalogue
from ropewalk.systems.commerce.catalogue.bulk_requests import BulkWriter, by_partition, currency_of, stock_levels
from ropewalk.systems.commerce.catalogue.cells import quoted
from ropewalk.systems.commerce.catalogue.csv_files import lines_of
from ropewalk.systems.commerce.catalogue.csv_reader import Batch, Error, Reading
from ropewalk.systems.commerce.catalogue.limits import CHANGES_MAX, VARIANTS_MAX
from ropewalk.systems.commerce.catalogue.messages import (
    OTHER,
    Change,
    GetFile,
    NoteFile,
    PreviewProducts,
    ProductRows,
    PutProducts,
    Updated,
)
from ropewalk.systems.commerce.currencies import decimals_of
from ropewalk.systems.commerce.stock import service as stock
from ropewalk.systems.commerce.stock.messages import Policy, Preview, RenameAll, Supplied, SupplyAll

_STOCKTAKE: Final = "To set the stock, run `ropewalk commerce stocktake`."

_WRITTEN_AT_ONCE: Final = 4
"""How many batches may be in flight at once."""

_PIECE_BYTES: Final = 1_048_576

_EXAMPLES: Final = 5
"""How many SKUs or handles a warning names."""


class Imported(msgspec.Struct, frozen=True, omit_defaults=True):
    """The result of an import: how many variants now match the file, and the errors of the rows that don't.

    `unlisted` is the number of further errors that are not in the list. `added` and `changed` count variants, and
    `removed` the values and pictures that the file has blank. `changes` lists the first 1,000 changes, with the added
    variants only in a dry run. `warnings` say where the result differs from what the file may suggest.
    """

    variants: int
    errors: list[Error]
    unlisted: int = 0
    added: int = 0
    changed: int = 0
    removed: int = 0
    changes: list[Change] = []
    warnings: list[str] = []


async def import_file(
    node: ServiceHandle, file: IO[bytes], terms: CallOptions, *, dry_run: bool = False, encoding: str | None = None
) -> Reply:
    """Import a product CSV into the shop that `node` runs. With `dry_run`, only return what that would do.

    Raises Problem (400) if it is not a product CSV, and OutcomeUnknown if only a part was written.
    """
    decimals = decimals_of(await currency_of(node, deadline_s=terms.left_s))
    reading = Reading(lines_of(file, encoding), decimals)
    with SpooledTemporaryFile(_PIECE_BYTES) as spool:
        sizes, flawed = await _spool_batches(node, reading, spool, terms)
        if reading.shared:
            file.seek(0)
            reading = Reading(lines_of(file, encoding), decimals, reading.shared)
            sizes, flawed = await _spool_batches(node, reading, spool, terms)
        writing = _Writing(node, reading, BulkWriter(terms, dry_run=dry_run))
        spool.seek(0)
        async with open_tasks() as tasks:
            written: deque[asyncio.Task[None]] = deque()
            for number, size in enumerate(sizes):
                batch = msgspec.msgpack.decode(spool.read(size), type=Batch)
                if held := [each.handle for each in batch.products if each.handle in flawed]:
                    batch = batch._replace(flawed=list(dict.fromkeys((*batch.flawed, *held))))
                if batch.products or batch.flawed:
                    written.append(tasks.create_task(writing.write(number, batch)))
                await asyncio.sleep(0)
                if len(written) == _WRITTEN_AT_ONCE:
                    await written.popleft()
    if not dry_run:
        report_ignored(node, reading.ignored.found, source="an import")
    return Reply(writing.result(), writing.writer.token)


async def _spool_batches(
    node: ServiceHandle, reading: Reading, spool: IO[bytes], terms: CallOptions
) -> tuple[list[int], set[str]]:
    """Write all batches to `spool`. Return their sizes, and the handles of the products that have a bad row."""
    sizes: list[int] = []
    flawed: set[str] = set()
    variants: Counter[str] = Counter()
    spool.seek(0)
    for batch in reading.batches():
        sizes.append(spool.write(msgspec.msgpack.encode(batch)))
        flawed |= await _continued_in_conflict(node, reading, batch, terms)
        for each in batch.products:
            variants[each.handle] += len(each.variants)
        await asyncio.sleep(0)
    return sizes, flawed | reading.flawed | {handle for handle, count in variants.items() if count > VARIANTS_MAX}


async def _continued_in_conflict(node: ServiceHandle, reading: Reading, batch: Batch, terms: CallOptions) -> set[str]:
    """Return the handles of the products that a batch continues with a row which the catalogue will refuse."""
    # Their earlier rows, with the title, are not stored yet.
    continued = [
        msgspec.structs.replace(each, title=each.handle) for each in batch.products if each.adds and each.variants
    ]
    if not continued:
        return set()
    command = PutProducts(reading.names, continued)
    previewed: Updated = await BulkWriter(terms, dry_run=True).send(
        node.companions[catalogue.NAME], 0, command, Updated, step=0, preview=PreviewProducts(command)
    )
    return {each.handle for each in previewed.refused if each.sku}


async def import_once(node: ServiceHandle, file: IO[bytes], encoding: str | None = None) -> Imported | None:
    """Import a shop's startup file. Return None if the same file was the last one imported at startup.

    So a restart does not revert prices that were changed since.
    """
    state = Checksum()
    while piece := file.read(_PIECE_BYTES):
        state.update(piece)
    found = state.digest().hex()
    shop = node.companions[catalogue.NAME]
    if (await shop.ask(GetFile())).value == [found]:
        return None
    file.seek(0)
    imported = await import_file(node, file, CallOptions(deadline_s=DEADLINE_MAX_S), encoding=encoding)
    await shop.call(NoteFile(found))
    return cast(Imported, imported.value)


class _Writing:
    """The writer of one file's batches, and its results so far."""

    def __init__(self, node: ServiceHandle, reading: Reading, writer: BulkWriter) -> None:
        self.writer = writer
        self._catalogue = node.companions[catalogue.NAME]
        self._stock = node.companions[stock.NAME]
        self._reading = reading
        self._variants = self._added = self._changed = self._removed = 0
        self._changes: list[Change] = []
        self._on_sale: set[str] = set()
        self._refused: set[str] = set()
        self._previewed: dict[str, str] = {}
        self._held: dict[str, None] = {}
        self._below_zero: list[str] = []
        self._differing: list[str] = []
        self._untracked: list[str] = []
        # A product may go on in the next batch, which must not be first.
        self._in_order = asyncio.Lock()

    async def write(self, number: int, batch: Batch) -> None:
        """Write a batch's products, and then the stock of the variants that the catalogue accepted."""
        async with self._in_order:
            updated = await self._put(number, batch)
        refused = {unfit.sku for unfit in updated.refused}
        units = {**batch.units}
        for sku in refused:
            units.pop(sku, None)
        blank = {*batch.blank}
        for unnamed, sku in updated.stored_as.items():
            units[sku] = units.pop(unnamed)
            if unnamed in blank:
                blank.add(sku)
        await self._supply(number, units, blank, updated)

    def result(self) -> Imported:
        """Return the result of the batches that were written."""
        reading = self._reading
        errors = sorted(reading.errors, key=lambda error: error.line)
        return Imported(
            self._variants, errors, reading.unlisted, self._added, self._changed, self._removed, self._changes,
            list(self._warnings()),
        )  # fmt: skip

    async def _put(self, number: int, batch: Batch) -> Updated:
        products = self._with_titles(batch.products) if self.writer.dry_run else batch.products
        continued = [each.handle for each in products if each.adds]
        flawed = [*batch.flawed, *[handle for handle in continued if handle in self._refused]]
        on_sale = [handle for handle in (*continued, *flawed) if handle in self._on_sale]
        command = PutProducts(self._reading.names, products, flawed, on_sale)
        updated: Updated = await self.writer.send(
            self._catalogue, 0, command, Updated, step=number, preview=PreviewProducts(command)
        )
        for unfit in updated.refused:
            self._reading.refuse(unfit)
            self._refused.add(unfit.handle)
        self._variants += updated.variants
        self._added += updated.added
        self._changed += updated.changed
        self._removed += updated.removed
        self._changes += updated.changes[: CHANGES_MAX - len(self._changes)]
        self._on_sale.update(updated.on_sale)
        self._held |= dict.fromkeys(updated.held)
        return updated

    def _with_titles(self, products: Sequence[ProductRows]) -> Sequence[ProductRows]:
        """Fill in the titles of products from earlier batches, since a dry run has not stored them."""
        self._previewed |= {each.handle: each.title for each in products if each.title}
        return [
            msgspec.structs.replace(each, title=self._previewed.get(each.handle, "")) if each.adds else each
            for each in products
        ]

    async def _supply(self, number: int, units: dict[str, int], blank: Set[str], updated: Updated) -> None:
        policies = updated.policies
        if min(units.values(), default=0) < 0:
            for sku in [sku for sku, quantity in units.items() if quantity < 0 and sku not in policies]:
                self._below_zero.append(sku)
                units[sku] = 0
        # A variant with a new SKU brings its units along, and the file's quantity would double them.
        renamed = {sku: units[sku] for sku in updated.successors.values()}
        units |= dict.fromkeys(renamed, 0)

        async def supply(partition: int, part: dict[str, int]) -> None:
            command = SupplyAll(part, {sku: policy for sku, policy in policies.items() if sku in part})
            supplied: Supplied = await self.writer.send(
                self._stock, partition, command, Supplied, step=number, preview=Preview(command)
            )
            self._differing += [sku for sku in supplied.differing if sku not in blank and sku not in renamed]
            self._untracked += [sku for sku in supplied.switched if policies.get(sku) is Policy.UNTRACKED]

        async with open_tasks() as tasks:
            for partition, part in by_partition(self._stock, units).items():
                tasks.create_task(supply(partition, part))
        if renamed:
            given = [sku for sku in renamed if sku not in blank and policies.get(sku) is not Policy.UNTRACKED]
            await self._rename(number, updated.successors, {sku: renamed[sku] for sku in given})

    async def _rename(self, number: int, successors: Mapping[str, str], quantities: Mapping[str, int]) -> None:
        """Move the stock of renamed SKUs to their `successors`, and note those that differ from `quantities`."""
        levels = await stock_levels(self._stock, list({*successors, *quantities}), STRONG)
        available: Counter[str] = Counter()
        for sku, level in levels.items():
            available[successors.get(sku, sku)] += level.available
        self._differing += [sku for sku, quantity in quantities.items() if quantity != available[sku]]
        if not self.writer.dry_run:
            for partition, part in by_partition(self._stock, successors).items():
                await self.writer.send(self._stock, partition, RenameAll(part), Supplied, step=-1 - number)

    def _warnings(self) -> Iterator[str]:
        names = self._reading.names
        others = [name.removeprefix(OTHER) for name in names if name.startswith(OTHER)]
        for subjects, what, advice in (
            (list(self._held), "Products kept off sale because of a bad row", "Correct it, and import again."),
            (
                list(self._reading.shared),
                "SKUs that several variants share",
                "Each has an id and a stock of its own.",
            ),
            (self._differing, "Quantities not applied because the SKU has stock already", _STOCKTAKE),
            (self._below_zero, "Quantities below 0 that count as 0", "Only the policy continue allows backorders."),
            (self._untracked, "Variants that are no longer counted", "Their inventory tracker is blank."),
            (
                [] if "quantity" in names else others,
                "Columns that are only stored",
                f"None is a quantity. {_STOCKTAKE}",
            ),
        ):
            if subjects:
                listed = ", ".join(map(quoted, subjects[:_EXAMPLES])) + ", …" * (len(subjects) > _EXAMPLES)
                yield f"{what}: {len(subjects):,} ({listed}). {advice}"
        for element, (line, heading) in self._reading.ignored.found.items():
            yield f"{quoted(heading)} is ignored, first in line {line:,}. {element.consequence}"
        if count := self._reading.still_counted:
            yield (
                f"Variants that are counted although their inventory tracker is blank: {count:,}. In a shop's own "
                "export, leave the quantity blank too."
            )
