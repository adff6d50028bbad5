"""The payments demo's scenario, without its display: setup, files, cards, settlement and load.

It uses HTTP and the card port like any client; only the burst goes directly to the shards. A request that times out
is retried with the same key, so a slow machine only makes the demo take longer.

Checked by: tests/cli/test_demo.py
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from datetime import UTC, datetime
from http import HTTPStatus
from itertools import count, groupby, islice
from time import perf_counter
from typing import Any, NamedTuple, TypeVar
from uuid import uuid4

import httpx
import msgspec
import numpy as np

from ropewalk.core import NO_ID, PartitionId, Request
from ropewalk.errors import NotAccepted, OutcomeUnknown, invariant
from ropewalk.runtime import DEADLINE, IDEMPOTENCY_KEY, ServiceHandle
from ropewalk.systems.payments.ach.samples import ACCOUNTS, INSTITUTIONS, ORIGINATORS, Account, bulk_accounts
from ropewalk.systems.payments.banks.accounts import USD
from ropewalk.systems.payments.banks.addresses import shard_of
from ropewalk.systems.payments.banks.limits import ACCOUNTS_OPENED_MAX
from ropewalk.systems.payments.banks.views import AccountView, InstitutionView, TrialBalance
from ropewalk.systems.payments.cards.client import CardClient
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.ledger.commands import Operation, decode_reply, encode
from ropewalk.systems.payments.ledger.layout import ACCOUNT, TRANSFER, Rows
from ropewalk.systems.payments.ledger.limits import ROWS_MAX
from ropewalk.systems.payments.ledger.statuses import AccountStatus, TransferStatus
from ropewalk.systems.payments.processing.messages import FileAccepted, FileError
from ropewalk.systems.payments.processing.views import EntryView, FileView, Progress, ReturnFileView, WindowView
from ropewalk.systems.payments.shards.statuses import ShardStatus

T = TypeVar("T")

BULK_ACCOUNTS = 10_000
BURST_ACCOUNTS = 10_000
BURST_CALLERS = 2
ANSWER_S = 60.0
"""The time to wait for a response before retrying."""

CARD = "9912345678901239"
"""A test card number. No card network issues numbers that begin with 99."""

_CAPS_CENTS = (100_000_000_00, 10_000_000_00, 25_000_000_00, 1_000_000_00)
_BURST_FIRST_ID = 1_000_000
_PAUSE_S = 0.02
_PIECE_BYTES = 1_048_576
_NO_ANSWER = (HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)
_NO_ISSUER = Reason.ISSUER_UNAVAILABLE.code
_EXISTS = TransferStatus.EXISTS.name.lower()
_NOT_IN_TIME = ShardStatus.NOT_DECIDED_IN_TIME.name.lower()
_UNDECIDED = {
    each.name.lower() for each in (ShardStatus.PREPARED, ShardStatus.EXISTS_UNDECIDED, ShardStatus.TOO_MANY_UNDECIDED)
}


class Burst(msgspec.Struct, frozen=True):
    """The progress of a load test: transfers made, and seconds elapsed."""

    transfers: int
    seconds: float


class FileRefused(NamedTuple):
    """The errors of a refused file."""

    errors: Sequence[FileError]


class BankClient:
    """The demo's HTTP client of a payments service."""

    def __init__(self, client: httpx.AsyncClient) -> None:
        self._client = client

    async def open(self, *, receivers: int | None = None) -> int:
        """Open and fund the sample banks, accounts and companies. Return the number of accounts."""
        for bank, cap_cents in zip(INSTITUTIONS, _CAPS_CENTS, strict=True):
            await self.post("/institutions", {"routing": bank.routing_number, "name": bank.name})
            await self._ask(
                "PUT", f"/institutions/{bank.routing_number}/debit-cap", json={"debit_cap_cents": cap_cents}
            )
        accounts = sorted([*ACCOUNTS, *bulk_accounts(receivers or BULK_ACCOUNTS)], key=_bank_of)
        for _, of_bank in groupby(accounts, key=_bank_of):
            for some in _pieces(of_bank, ACCOUNTS_OPENED_MAX):
                await self.post("/accounts", [_new_account(account) for account in some])
        for each in ORIGINATORS:
            home = each.account
            company = {"company_id": each.company_identification, "name": each.name}
            await self.post(
                "/originators", {"routing": home.routing_number, "account_number": home.number, **company}
            )
        await self._pay_in(ACCOUNTS)
        for account in ACCOUNTS:
            if account.status != "open":
                path = f"/institutions/{account.routing_number}/accounts/{account.number}/restriction"
                await self._ask("PUT", path, json={"restriction": account.status})
        return len(accounts)

    async def submit(self, content: bytes, *, on_part: Callable[[int], None]) -> FileAccepted | FileRefused:
        """Submit a file, calling `on_part` with the number of newly sent bytes."""

        sent = 0

        async def pieces() -> AsyncIterator[bytes]:
            nonlocal sent
            for start in range(0, len(content), _PIECE_BYTES):
                piece = content[start : start + _PIECE_BYTES]
                yield piece
                on_part(max(0, start + len(piece) - sent))
                sent = max(sent, start + len(piece))

        headers = {"content-type": "application/octet-stream"}
        answer = await self._answer("POST", "/files", lambda: {"content": pieces(), "headers": headers})
        if answer.status_code == HTTPStatus.UNPROCESSABLE_ENTITY:
            return FileRefused(msgspec.convert(answer.json()["errors"], list[FileError]))
        return msgspec.convert(_done(answer), FileAccepted)

    async def settle(self) -> list[WindowView]:
        """Run ACH settlement windows until no entry is due, and return the windows."""
        await self.wait_reserved()
        windows: list[WindowView] = []
        while True:
            answer = await self._answer("POST", "/windows", lambda: {"json": {}})
            if answer.is_client_error:
                return windows
            started = _done(answer)
            await self._until(lambda progress: progress.windows_open == 0)
            windows.append(await self._get(f"/windows/{started['window']}", WindowView))

    async def progress(self) -> Progress:
        """Return the outstanding ACH work."""
        return await self._get("/reports/progress", Progress)

    async def wait_reserved(self) -> None:
        """Wait until the funds of all accepted entries are reserved."""
        await self._until(lambda progress: progress.entries_to_reserve == 0)

    async def files(self) -> list[FileView]:
        """Return the accepted files."""
        return await self._items("/files", FileView)

    async def returned(self, file: int) -> list[EntryView]:
        """Return the first page of a file's returned entries."""
        return await self._items(f"/files/{file}/entries?state=returned", EntryView)

    async def return_files(self, window: int) -> list[ReturnFileView]:
        """List the return files of a settlement window."""
        answer = await self._ask("GET", f"/windows/{window}/returns")
        return msgspec.convert(answer["items"] if isinstance(answer, dict) else answer, list[ReturnFileView])

    async def trial_balance(self) -> TrialBalance:
        """Return total debits and credits across all shards."""
        return await self._get("/reports/trial-balance", TrialBalance)

    async def account(self, account: Account) -> AccountView:
        """Return a customer's account."""
        return await self._get(f"/institutions/{account.routing_number}/accounts/{account.number}", AccountView)

    async def transfer_twice(self, number: int, *, payer: Account, payee: Account, cents: int) -> tuple[str, str]:
        """Send the same transfer between two customers twice, and return both statuses.

        The customers may be on different shards. The id is `number`, or a later one if the shards didn't decide in
        time.
        """
        debit, credit = await self.account(payer), await self.account(payee)
        for each in count(number):
            row = _transfer(each, debit.ledger_id, credit.ledger_id, cents=cents)
            first = await self._transfer(row)
            if first != _NOT_IN_TIME:
                break
        while (second := await self._transfer(row)) == _NOT_IN_TIME:
            await asyncio.sleep(_PAUSE_S)
        # Its id is new: if it exists, an attempt that was not decided yet has made it.
        return "created" if first == _EXISTS else first, second

    async def _transfer(self, row: dict[str, object]) -> str:
        """Send a transfer until it is decided, and return its status."""
        while (status := (await self.post("/ledger/transfers", [row]))["results"][0]["status"]) in _UNDECIDED:
            await asyncio.sleep(_PAUSE_S)
        return str(status)

    async def post(self, path: str, body: object) -> Any:
        """POST a JSON body and return the decoded response."""
        return await self._ask("POST", path, json=body)

    async def _get(self, path: str, kind: type[T]) -> T:
        return msgspec.convert(await self._ask("GET", path), kind)

    async def _items(self, path: str, kind: type[T]) -> list[T]:
        page = await self._ask("GET", path)
        return [msgspec.convert(item, kind) for item in page["items"]]

    async def _ask(self, method: str, path: str, **sent: Any) -> Any:
        return _done(await self._answer(method, path, lambda: sent))

    async def _answer(self, method: str, path: str, sent: Callable[[], dict[str, Any]]) -> httpx.Response:
        """Send a request, retrying with one idempotency key until its outcome is known.

        `sent` builds the arguments of each attempt.
        """
        key = {} if method == "GET" else {IDEMPOTENCY_KEY: f'"{uuid4()}"'}
        while True:
            request = sent()
            headers = {DEADLINE: str(ANSWER_S), **key, **request.pop("headers", {})}
            try:
                answer = await self._client.request(method, path, headers=headers, **request)
            except httpx.TimeoutException:
                continue
            if answer.status_code not in _NO_ANSWER:
                return answer
            await asyncio.sleep(_PAUSE_S)

    async def _until(self, holds: Callable[[Progress], bool]) -> None:
        while not holds(await self.progress()):
            await asyncio.sleep(_PAUSE_S)

    async def _pay_in(self, accounts: Sequence[Account]) -> None:
        """Deposit each account's opening balance from its bank's settlement account."""
        banks = {bank.routing: bank.ledger_id for bank in await self._items("/institutions", InstitutionView)}
        deposits = []
        for number, account in enumerate(accounts, start=1):
            if account.opening_cents:
                view = await self.account(account)
                cash = banks[account.routing_number]
                deposits.append(_transfer(number, cash, view.ledger_id, cents=account.opening_cents))
        results = (await self.post("/ledger/transfers", deposits))["results"]
        invariant(all(each["status"] == "created" for each in results), "every deposit is made", results=results)


class DemoBank(BankClient):
    """A client in the service's own process, which can also reach the shards directly."""

    def __init__(self, service: ServiceHandle, client: httpx.AsyncClient) -> None:
        super().__init__(client)
        self._service = service

    def shard_of(self, account: Account) -> int:
        """Return the shard that stores an account."""
        return self._service.partition_of(account.routing_number)

    async def burst(self, seconds: float, *, on_batch: Callable[[Burst], None]) -> Burst:
        """Run concurrent transfers on every shard for `seconds`, calling `on_batch` after each batch."""
        numbers = iter(range(1 << 40))
        done = 0
        halves = _halves(len(self._service.partitions))
        for shard, high in enumerate(halves):
            await self._open_burst_accounts(shard, high)
        began_s = perf_counter()

        async def caller(shard: int, high: int) -> None:
            nonlocal done
            while perf_counter() - began_s < seconds:
                rows = _random_transfers(next(numbers), high)
                reply = await self._submit(shard, encode(Operation.CREATE_TRANSFERS, rows))
                results = decode_reply(Operation.CREATE_TRANSFERS, reply)
                created = int(np.isin(results["status"], (TransferStatus.CREATED, TransferStatus.EXISTS)).sum())
                invariant(created == rows.size, "every transfer of the burst is made", created=created)
                done += created
                on_batch(Burst(done, perf_counter() - began_s))

        async with asyncio.TaskGroup() as tasks:
            for shard, high in enumerate(halves):
                for _ in range(BURST_CALLERS):
                    tasks.create_task(caller(shard, high))
        return Burst(done, perf_counter() - began_s)

    async def _submit(self, shard: int, command: bytes) -> bytes:
        """Submit a ledger command, retrying until it gets a reply. The ledger deduplicates retries by id."""
        while True:
            try:
                answers = await self._service.submit([Request(NO_ID, command)], partition=shard, deadline_s=ANSWER_S)
            except NotAccepted, OutcomeUnknown:
                await asyncio.sleep(_PAUSE_S)
                continue
            reply = answers.replies[0]
            invariant(reply is not None, "a request without an id is answered")
            return reply or b""

    async def _open_burst_accounts(self, shard: int, high: int) -> None:
        for some in _pieces(range(BURST_ACCOUNTS), ROWS_MAX):
            rows = np.zeros(len(some), ACCOUNT)
            rows["id_low"], rows["id_high"] = np.array(some, "u8") + _BURST_FIRST_ID, high
            rows["ledger"], rows["code"] = USD, 1
            reply = await self._submit(shard, encode(Operation.CREATE_ACCOUNTS, rows))
            statuses = decode_reply(Operation.CREATE_ACCOUNTS, reply)["status"]
            is_open = np.isin(statuses, (AccountStatus.CREATED, AccountStatus.EXISTS))
            invariant(bool(is_open.all()), "the burst has accounts of its own")


class DemoTerminal:
    """A simulated shop terminal that charges the demo card, `CARD`.

    `client` is a connection, or a function that opens one for each attempt, since the card port closes idle
    connections.
    """

    def __init__(self, client: CardClient | Callable[[], AbstractAsyncContextManager[CardClient]]) -> None:
        self._client = client
        self._traces = count(1)

    async def ask(self, kind: str, cents: int, *, name: str = "") -> tuple[Mapping[str, str], str]:
        """Send a card message. Return the response, and the value of field 90 that refers to this message."""
        trace, now = f"{next(self._traces) % 1_000_000:06}", datetime.now(UTC)
        fields = {
            "t": kind, "2": CARD, "3": "000000", "4": f"{cents:012}", "7": f"{now:%m%d%H%M%S}", "11": trace,
            "32": "99", "41": "ROPEWALK", "49": "840",
        }  # fmt: skip
        while True:
            # The same message again gets the same answer.
            with suppress(OutcomeUnknown):
                async with self._client() if callable(self._client) else nullcontext(self._client) as client:
                    answer = await client.ask({**fields, "90": name} if name else fields)
                if answer["39"] != _NO_ISSUER:
                    break
            await asyncio.sleep(_PAUSE_S)
        return answer, f"{kind}{trace}{fields['7']}{fields['32']:0>11}{0:011}"


async def issue_card(bank: BankClient, account: Account) -> None:
    """Issue `CARD` for an account."""
    path = f"/institutions/{account.routing_number}"
    await bank.post(f"{path}/card-programmes", {"bin": CARD[:6]})
    await bank.post(f"{path}/cards", [{"number": CARD, "account_number": account.number, "expires": "3012"}])


def _done(answer: httpx.Response) -> Any:
    invariant(answer.is_success, "what the demonstration itself asks is done", answer=answer.text[:500])
    return answer.json()


def _bank_of(account: Account) -> str:
    return account.routing_number


def _new_account(account: Account) -> dict[str, object]:
    return {
        "routing": account.routing_number,
        "number": account.number,
        "name": account.name,
        "kind": account.kind,
        "is_corporate": account.is_corporate,
    }


def _transfer(number: int, debit: str, credit: str, *, cents: int) -> dict[str, object]:
    return {
        "id": str(number), "debit_account_id": debit, "credit_account_id": credit, "amount": str(cents),
        "ledger": USD, "code": 1,
    }  # fmt: skip


def _halves(shards: int) -> list[int]:
    """Return, for each shard, a value for the upper 64 bits of an account id that maps to that shard."""
    place = PartitionId("", 0, shards)
    return [next(high for high in count() if shard_of(high << 64, place) == shard) for shard in range(shards)]


def _random_transfers(number: int, high: int) -> Rows:
    """Return one batch of random transfers, with new ids and distinct debit and credit accounts."""
    random = np.random.default_rng(number)
    rows = np.zeros(ROWS_MAX, TRANSFER)
    debit = random.integers(0, BURST_ACCOUNTS, ROWS_MAX, "u8")
    rows["id_low"] = np.arange(ROWS_MAX, dtype="u8") + np.uint64(_BURST_FIRST_ID + number * ROWS_MAX)
    rows["debit_account_id_low"] = debit + _BURST_FIRST_ID
    rows["credit_account_id_low"] = (debit + random.integers(1, BURST_ACCOUNTS, ROWS_MAX, "u8")) % np.uint64(
        BURST_ACCOUNTS
    ) + np.uint64(_BURST_FIRST_ID)
    rows["debit_account_id_high"] = rows["credit_account_id_high"] = high
    rows["amount_low"] = random.integers(1, 1_000, ROWS_MAX, "u8")
    rows["ledger"], rows["code"] = USD, 1
    return rows


def _pieces[T](items: Iterator[T] | Sequence[T] | range, size: int) -> Iterator[list[Any]]:
    iterator = iter(items)
    while piece := list(islice(iterator, size)):
        yield piece
