"""A simulation workload of ACH files between five banks, with resubmissions and returns.

Some files have batches of two banks: both accept theirs, or neither does if one does not know the company. Some
windows are run manually during faults, and the last by the schedule after them. At rest every entry has ended, and
every window has closed on all shards with net positions that sum to zero.

Checked by: tests/testing/simulation/test_multi_partition.py, tests/testing/canaries/test_payments_banks.py
"""

from collections.abc import Iterable, Iterator, Sequence
from datetime import date
from random import Random
from typing import Final, NamedTuple

from ropewalk.core import checksum
from ropewalk.errors import invariant
from ropewalk.systems.payments.ach.builder import BatchBuilder, build, header, returned
from ropewalk.systems.payments.ach.codes import return_code_of
from ropewalk.systems.payments.ach.reader import read, write
from ropewalk.systems.payments.ach.samples import OPERATOR
from ropewalk.systems.payments.banks.accounts import Move, high_word, of_shard
from ropewalk.systems.payments.ledger.layout import ids_of
from ropewalk.systems.payments.machine import PaymentsMachine
from ropewalk.systems.payments.processing import messages
from ropewalk.systems.payments.processing.clearing_house import HOUSE
from ropewalk.systems.payments.processing.messages import encode_command, encode_query
from ropewalk.systems.payments.processing.schedule import settlement_time
from ropewalk.systems.payments.processing.views import EntryView, FileView, WindowView
from ropewalk.systems.payments.processing.windows import TRACE_NUMBERS
from ropewalk.systems.payments.workloads import banks
from ropewalk.systems.payments.workloads.banks import BANKS, NUMBERS, SHARDS, Moved, Told, ToShard

FILES: Final = 10
ENTRIES_MAX: Final = 4
_REFUSED: Final = 3
"""The number of the file that must be refused, because its second bank does not know the company."""

_COMPANY: Final = "1990000001"
_NOBODY: Final = "9"
_NOBODY_S: Final = "1990000009"
"""A company that no bank knows."""
_CODES: Final = (22, 27)
"""The ACH transaction codes for a checking credit and a checking debit."""
_CENTS_MAX: Final = 20
_DUE_NS: Final = settlement_time(date(2023, 11, 15))
"""The settlement time of the workload's files: the next day, since today's last window has passed."""


class Files:
    """The ACH file traffic of the banks workload."""

    byte = messages.ACH

    def __init__(self) -> None:
        self._files: list[FileView] = []

    def opening(self) -> Iterable[ToShard]:
        """Return the commands that open an originator in each bank."""
        for shard in SHARDS:
            yield shard, encode_command(messages.OpenOriginator(BANKS[shard], _COMPANY, "ROPE WORKS", NUMBERS[0]))

    def request(self, random: Random) -> ToShard:
        """Return a random command and its shard."""
        number = random.randrange(FILES)
        match random.randrange(12):
            case 0:
                return HOUSE, encode_command(messages.RunWindow(_DUE_NS))
            case 1 | 2 | 3:
                return _return(number, random.randrange(len(_lines(number))))
            case _:
                return number % len(SHARDS), encode_command(messages.SubmitFile(_file(number)))

    def query(self, random: Random) -> ToShard:
        """Return a random query and its shard."""
        query = random.choice((messages.ListFiles(), messages.ListWindows(), messages.GetTrialBalance()))
        return banks.any_bank(random), encode_query(query)

    def moved(self, machines: Sequence[PaymentsMachine]) -> Iterator[Moved]:
        """Yield the money that ACH entries have moved between accounts."""
        _check_windows(machines)
        for machine in machines:
            files = banks.ask(machine, encode_query(messages.ListFiles()), type=list[FileView])
            self._files += files
            for file in files:
                entries = banks.ask(machine, encode_query(messages.ListEntries(file.file)), type=list[EntryView])
                yield from (moved for entry in entries for moved in _moved(machines, file, entry))

    def check_told(self, told: Sequence[Told]) -> None:
        """Check that each file was accepted once and whole, with one number per shard, or not at all."""
        for command, replies in banks.distinct(told).items():
            asked = messages.decode_command(command)
            if isinstance(asked, messages.SubmitFile):
                self._check_file(asked.content, [messages.decode_reply(reply) for reply in replies])

    def _check_file(self, content: bytes, replies: Sequence[messages.AnyReply]) -> None:
        kept = [file for file in self._files if file.checksum == checksum(content).hex()]
        if _NOBODY_S.encode() in content:
            may_be = all(isinstance(reply, messages.FileUndecided) for reply in replies)
            invariant(may_be and not kept, "nobody takes a file that one objects to", kept=kept, replies=replies)
            return
        accepted = [reply for reply in replies if isinstance(reply, messages.FileAccepted)]
        is_good = all(isinstance(reply, messages.FileAccepted | messages.FileUndecided) for reply in replies)
        invariant(is_good, "a good file is taken", replies=replies)
        shards = [file.file % len(SHARDS) for file in kept]
        invariant(len({*shards}) == len(shards), "a file is taken once", kept=kept)
        reading = read(content)
        for reply in accepted:
            told = (reply.entries, reply.debit_cents, reply.credit_cents)
            invariant(told == (reading.entries, reading.debit_cents, reading.credit_cents), "a file is told whole")
            numbers = {reply.file, *reply.parts}
            invariant(numbers == {file.file for file in kept}, "a file has the numbers that were told", kept=kept)
        invariant(
            sum(file.entries for file in kept) == reading.entries, "a file is taken whole", kept=kept, replies=replies
        )


def _moved(machines: Sequence[PaymentsMachine], file: FileView, entry: EntryView) -> Iterator[Moved]:
    """Yield the money that a forward entry moved. A return undoes it, unless a suspense account took a leg."""
    number, home = divmod(file.file, len(SHARDS))
    has_ended = entry.state in ("posted", "returned", "rejected")
    invariant(has_ended, "every entry has ended at rest", shard=home, entry=entry)
    if entry.kind != "forward" or entry.state == "rejected" or entry.account == _NOBODY:
        return
    cents = entry.amount_cents if entry.side == "credit" else -entry.amount_cents
    for shard, account, received in (home, NUMBERS[0], -cents), (BANKS.index(entry.rdfi), entry.account, cents):
        purpose = Move.RETURN_PAYS_FROM_SUSPENSE if received > 0 else Move.RETURN_BRINGS_TO_SUSPENSE
        high = int(high_word(purpose)) | (number if shard == home else of_shard(number, home))
        # The id that `postings.pay_leg` gives an entry's second move.
        leg = high << 64 | 1 << 32 | entry.row
        is_suspended = machines[shard].accounting.ledger.lookup_transfers(ids_of([leg])).size > 0
        if entry.state == "posted" or is_suspended:
            yield Moved(shard, banks.DEPOSITS[NUMBERS.index(account)], received)
        if is_suspended:
            yield Moved(shard, banks.SUSPENSE, -received)


def _check_windows(machines: Sequence[PaymentsMachine]) -> None:
    """Check that all shards closed the same windows, which net to zero, and that nothing is outstanding."""
    listed = [banks.ask(machine, encode_query(messages.ListWindows()), type=list[WindowView]) for machine in machines]
    for windows in zip(*listed, strict=True):
        through = {(window.window, window.through_ns) for window in windows}
        invariant(len(through) == 1, "a window is the same in all shards", windows=windows)
        invariant(all(window.closed_ns for window in windows), "every window has closed at rest", windows=windows)
        net = sum(position.net_cents for window in windows for position in window.positions)
        invariant(net == 0, "net positions sum to nothing", windows=windows)
    for machine in machines:
        state = machine.processing.state
        waiting = (state.sent, state.divided.asked, state.divided.held)
        invariant(not any(waiting), "every question is answered at rest", waiting=waiting)
    house = machines[HOUSE].processing.state.house
    invariant(house.course is None and not house.waiting, "no window is open at rest", house=house)


class _Line(NamedTuple):
    """A generated ACH entry from the bank on shard `sender` to an account on `shard`.

    `sequence` is its index within its batch.
    """

    sender: int
    sequence: int
    shard: int
    account: str
    code: int
    cents: int


def _lines(number: int) -> list[_Line]:
    """Generate the entries of file `number` deterministically, in batch order."""
    random, home = Random(number), number % len(SHARDS)
    other = banks.any_bank(random)
    more = [random.choice((home, other)) for _ in range(random.randrange(ENTRIES_MAX))]
    senders = [home, *sorted(more, key=lambda sender: sender != home)]
    return [
        _Line(
            sender,
            senders[:place].count(sender),
            banks.any_bank(random),
            random.choice((*NUMBERS * 3, _NOBODY)),
            random.choice(_CODES),
            random.randint(1, _CENTS_MAX),
        )
        for place, sender in enumerate(senders)
    ]


def _file(number: int) -> bytes:
    batches: list[BatchBuilder] = []
    for line in _lines(number):
        if line.sequence == 0:
            company = _NOBODY_S if number == _REFUSED and batches else _COMPANY
            batches.append(_batch(line.sender, first_sequence=number * ENTRIES_MAX, company=company))
        batches[-1].add(
            transaction_code=line.code, routing_number=BANKS[line.shard], account=line.account,
            amount_cents=line.cents, individual_name="A PERSON",
        )  # fmt: skip
    return _sent(batches, number % len(SHARDS), minute=number)


def _return(number: int, row: int) -> ToShard:
    """Return a command that submits the receiving bank's return of an entry."""
    line = _lines(number)[row]
    sequence = number * ENTRIES_MAX
    batch = _batch(line.shard, first_sequence=sequence + row)
    trace = int(BANKS[line.sender][:8]) * TRACE_NUMBERS + sequence + line.sequence
    batch.add(
        transaction_code=return_code_of(line.code), routing_number=BANKS[line.sender], account=line.account,
        amount_cents=line.cents, individual_name="A PERSON",
        addenda=[returned("R01", trace=trace, rdfi=int(BANKS[line.shard][:8]))],
    )  # fmt: skip
    return line.shard, encode_command(messages.SubmitFile(_sent([batch], line.shard, minute=FILES + sequence + row)))


def _batch(shard: int, *, first_sequence: int, company: str = _COMPANY) -> BatchBuilder:
    return BatchBuilder(
        "PPD",
        odfi=BANKS[shard][:8],
        first_sequence=first_sequence,
        company_name="ROPE WORKS",
        company_identification=company,
        company_entry_description="PAYROLL",
        effective_entry_date="231115",
    )


def _sent(batches: Sequence[BatchBuilder], shard: int, *, minute: int) -> bytes:
    """Build an ACH file. Its creation `minute` makes its identity unique."""
    head = header(
        destination=OPERATOR.routing_number,
        origin=BANKS[shard],
        creation_date="231114",
        creation_time=f"{minute // 60:02}{minute % 60:02}",
    )
    return write(build(head, batches))
