"""`ropewalk demo payments --nodes 3`: the home region is lost, with its disk, during ACH settlement and card traffic.

Each region is a node and a NATS server. Terminals repeat an unanswered purchase in the next region. They keep their
own total, so a lost or doubled purchase would show in the cardholder's balance.

Not given:  the distance between regions. All run on this machine.
Checked by: tests/systems/payments/demo/test_regions.py
"""

import asyncio
import random
from collections import deque
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import cycle
from statistics import median
from time import perf_counter
from typing import Final

import msgspec

from ropewalk.cli import (
    DemoCluster,
    DemoNode,
    DemoRun,
    DemoView,
    LiveDemo,
    dollars,
    open_live_demo,
    print_figures,
    print_json,
)
from ropewalk.console import Arrow, Box, Chart, Markup, Tier, el
from ropewalk.errors import NotAccepted, invariant
from ropewalk.host import claim_ports, open_tasks
from ropewalk.runtime import Fact
from ropewalk.systems.payments.ach import write
from ropewalk.systems.payments.ach.samples import BULK, INSTITUTIONS, Account, bulk
from ropewalk.systems.payments.banks.views import TrialBalance
from ropewalk.systems.payments.cards.client import CardClient, connected_cards
from ropewalk.systems.payments.cards.specification import load_specification
from ropewalk.systems.payments.cards.tokens import open_key
from ropewalk.systems.payments.cli.compile_progress import compile_ledger, suggest_numba
from ropewalk.systems.payments.demo.scenario import BankClient, DemoTerminal, issue_card
from ropewalk.systems.payments.processing.messages import FileAccepted

_REGIONS: Final = ("us-east", "us-west", "eu-west")
"""The first is the home region, with fast failover."""

_HOLDER: Final = Account(INSTITUTIONS[0].routing_number, "30000001", "CARLA CARD", opening_cents=0)
_FILES: Final = 50
"""A window settles one file at a time, so with many it is still open when the region is lost."""

_RECEIVERS: Final = 200
_TERMINALS: Final = 3
_PURCHASE_PAUSE_S: Final = 0.15
_RESPONSES_KEPT: Final = 1_000
_APPROVED: Final = "00"


class RegionLoss(msgspec.Struct, frozen=True):
    """The result of the demonstration. `approved_cents` is the terminals' total, and `charged_cents` the ledger's."""

    lost: str
    successor: str
    pause_s: float
    response_median_ms: float
    purchases: int
    approved_cents: int
    charged_cents: int
    entries: int
    entries_pending_at_loss: int
    entries_posted: int
    debit_cents: int
    credit_cents: int
    replicas_equal: bool


class _Terminals:
    """Card terminals in all regions, with their totals and response times."""

    def __init__(self, demo: LiveDemo, ports: dict[DemoNode, int]) -> None:
        self.purchases = 0
        self.sent_cents = 0
        self.approved_cents = 0
        self.pause_s = 0.0
        self.chart = Chart("Card response time", "ms", is_log=True)
        self._responses_ms: deque[float] = deque(maxlen=_RESPONSES_KEPT)
        self._approved_s = 0.0
        self._demo = demo
        self._ports = cycle(ports.items())
        self._specification = load_specification("1987-ascii")
        self._terminal = DemoTerminal(self._connect)

    @property
    def median_ms(self) -> float:
        return median(self._responses_ms or [0])

    async def run(self, done: asyncio.Event) -> None:
        while not done.is_set():
            await self.purchase()
            await asyncio.sleep(_PURCHASE_PAUSE_S)

    async def purchase(self) -> None:
        """Send one purchase until it is answered. Its response time includes all attempts."""
        cents = random.randrange(1_00, 50_00)
        self.sent_cents += cents
        began_s = perf_counter()
        response, _ = await self._terminal.ask("0200", cents)
        invariant(response["39"] == _APPROVED, "every purchase is approved", code=response["39"])
        now_s = perf_counter()
        self.purchases += 1
        self.approved_cents += cents
        self.pause_s = max(self.pause_s, now_s - max(began_s, self._approved_s))
        self._approved_s = now_s
        self._responses_ms.append(1_000 * (now_s - began_s))
        self.chart.add(self._responses_ms[-1])

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[CardClient]:
        async def attempt() -> CardClient | None:
            for _ in _REGIONS:
                region, port = next(self._ports)
                with suppress(NotAccepted):
                    client = await stack.enter_async_context(connected_cards("127.0.0.1", port, self._specification))
                    region.traffic.add()
                    return client
            return None

        async with AsyncExitStack() as stack:
            yield await self._demo.until("a card port", attempt)


class _RegionalBank:
    """The bank in its three regions: the scenario, the check and the page."""

    def __init__(self, demo: LiveDemo, entries: int) -> None:
        ports = claim_ports(len(_REGIONS))
        key = demo.folder / "card.key"
        # All regions need the same key, and it must outlast their disks.
        open_key(key)
        self._cluster = DemoCluster(
            demo,
            lambda number: ["up", "payments", "--cards-port", str(ports[number]), "--cards-key", str(key)],
            log="payments/0",
            regions=_REGIONS,
        )
        self.terminals = _Terminals(demo, dict(zip(self._cluster.nodes, ports, strict=True)))
        self._demo = demo
        self._home = self._cluster.nodes[0]
        self._bank = BankClient(demo.client(*self._cluster.nodes))
        self._entries = entries
        self._posted = 0
        self._charged_cents = 0
        self._books = TrialBalance([], 0, 0)

    async def open(self) -> None:
        """Start the regions, open the accounts, issue a card and submit the ACH files."""
        self._demo.record(f"Starting a node and a NATS server in each of {', '.join(_REGIONS)}.")
        await self._cluster.start()
        await self._bank.post("/cluster/home", {"region": self._home.name, "fast_failover": True})
        accounts = await self._bank.open(receivers=_RECEIVERS)
        holder = {"routing": _HOLDER.routing_number, "number": _HOLDER.number, "name": _HOLDER.name}
        await self._bank.post("/accounts", [{**holder, "kind": _HOLDER.kind, "overdraft": True}])
        await issue_card(self._bank, _HOLDER)
        for number in range(min(_FILES, self._entries)):
            share = len(range(number, self._entries, _FILES))
            content = write(bulk(share, accounts=_RECEIVERS, time=f"10{number:02}", after=number * self._entries))
            reply = await self._bank.submit(content, on_part=lambda _: None)
            invariant(isinstance(reply, FileAccepted), "each ACH file is accepted", reply=reply)
        await self._bank.wait_reserved()
        self._demo.record(
            f"{accounts + 1:,} accounts are open, and {self._entries:,} ACH entries wait for settlement."
        )
        await self.check()

    async def lose_home(self, seconds: float) -> RegionLoss:
        """Lose and rebuild the home region, with `seconds` of undisturbed card traffic before each step."""
        done = asyncio.Event()
        await self._demo.until("the home region to lead", self._is_led_at_home)
        async with open_tasks() as tasks:
            for _ in range(_TERMINALS):
                tasks.create_task(self.terminals.run(done))
            await asyncio.sleep(seconds)
            await self._bank.post("/windows", {})
            pending = (await self._bank.progress()).entries_pending
            await self._demo.kill(self._home, f"with {pending:,} entries still to settle. Its disk is erased.")
            self._cluster.erase(self._home)
            successor = await self._cluster.leader()
            await self._demo.until("the end of settlement", self._is_settled)
            self._demo.record(f"Settlement ends without {self._home.name}: {self._posted:,} posted.", "recovery")
            await asyncio.sleep(seconds)
            self._demo.record(f"{self._home.name} starts with an empty disk, and copies the logs.")
            await self._demo.start(self._home)
            await self._demo.until("the home region to lead again", self._is_led_at_home)
            are_equal = await self._cluster.are_equal()
            done.set()
        await self.check()
        return RegionLoss(
            lost=self._home.name,
            successor=successor.name,
            pause_s=round(self.terminals.pause_s, 3),
            response_median_ms=round(self.terminals.median_ms, 1),
            purchases=self.terminals.purchases,
            approved_cents=self.terminals.approved_cents,
            charged_cents=self._charged_cents,
            entries=self._entries,
            entries_pending_at_loss=pending,
            entries_posted=self._posted,
            debit_cents=self._books.debit_cents,
            credit_cents=self._books.credit_cents,
            replicas_equal=are_equal,
        )

    async def check(self) -> str:
        """Compare the ledger with the terminals' totals and the ACH files. A purchase in flight may count or not."""
        approved_cents = self.terminals.approved_cents
        self._charged_cents = -(await self._bank.account(_HOLDER)).balance_cents
        is_once = approved_cents <= self._charged_cents <= self.terminals.sent_cents
        invariant(is_once, "each purchase is charged once", approved=approved_cents, charged=self._charged_cents)
        files = await self._bank.files()
        self._posted = sum(file.states["posted"].entries for file in files)
        if self._posted == self._entries:
            paid_cents = BULK.account.opening_cents - (await self._bank.account(BULK.account)).balance_cents
            invariant(
                paid_cents == sum(file.credit_cents for file in files), "each ACH file is paid once", paid=paid_cents
            )
        self._books = await self._bank.trial_balance()
        invariant(self._books.debit_cents == self._books.credit_cents, "debits equal credits")
        return "Each approved purchase is charged once, and debits equal credits."

    async def _is_settled(self) -> bool:
        windows_open = (await self._bank.progress()).windows_open
        await self.check()
        return windows_open == 0

    async def _is_led_at_home(self) -> bool:
        """Return True once the home leads, and the other regions lead its streams."""
        view = (await self._demo.http.get(f"{self._home.url}/cluster")).raise_for_status().json()
        return await self._cluster.leader() is self._home and {*view["fast_failover"].values()} == {True}

    def view(self) -> DemoView:
        terminals = self.terminals
        regions = self._cluster.nodes
        down = [region.name for region in regions if region.state == "down"]
        difference = self._books.debit_cents - self._books.credit_cents
        return DemoView(
            f"A bank in three regions, without {' and '.join(down)}" if down else "A bank in three regions",
            "The home region is lost, with its disk, during ACH settlement and card traffic. Another takes over.",
            facts=[
                Fact("Card purchases", f"{terminals.purchases:,}", f"{dollars(terminals.approved_cents)} approved"),
                Fact("Median response", f"{terminals.median_ms:,.0f} ms", "all regions are on this machine"),
                Fact("Longest pause", f"{terminals.pause_s:.1f} s", "without an approval"),
                Fact("ACH entries settled", f"{self._posted:,}", f"of {self._entries:,}"),
                Fact("Debits less credits", dollars(difference), "at the last check", needs_look=difference != 0),
            ],
            tiers=[
                Tier([Box("card terminals", ["ISO 8583 over TCP", "retry in the next region"])]),
                self._cluster.tier(
                    "A write counts once two regions have it on disk", ["home region", "full replica", "full replica"]
                ),
            ],
            arrows=[
                *(Arrow("card terminals", region.name, region.traffic.rate, "cards") for region in regions),
                *self._cluster.replication(),
            ],
            charts=[terminals.chart],
            details=_books_table(self._books),
        )


def run_demo(run: DemoRun, *, entries: int, seconds: float) -> None:
    """Run `ropewalk demo payments --nodes 3`."""
    compile_ledger(run.console)
    suggest_numba(run.console)
    asyncio.run(_show(run, entries=entries, seconds=seconds))


async def _show(run: DemoRun, *, entries: int, seconds: float) -> None:
    async with open_live_demo("A bank in three regions", run) as demo:
        bank = _RegionalBank(demo, entries)
        demo.show(bank.view)
        run.console.print(f"Watch a bank lose its home region: [bold cyan]{demo.url}[/]")
        await bank.open()
        result = await bank.lose_home(seconds)
        _report(run, result)
        invariant(result.entries_posted == entries, "every ACH entry is posted", posted=result.entries_posted)
        invariant(result.replicas_equal, "all replicas are equal")
        demo.record("The books balance, and all three replicas are equal.", "recovery")
        if run.stays:
            demo.every(_PURCHASE_PAUSE_S, bank.terminals.purchase)
            await demo.stay(bank.check)


def _books_table(books: TrialBalance) -> list[Markup]:
    lines = [(line.what, line.debit_cents, line.credit_cents) for line in books.lines]
    lines = [line for line in lines if any(line[1:])]
    lines.append(("all", books.debit_cents, books.credit_cents))
    head = el("tr", el("th", "Accounts for"), el("th", "Debits", class_="n"), el("th", "Credits", class_="n"))
    rows = [
        el("tr", el("td", what), [el("td", dollars(each), class_="n") for each in cents]) for what, *cents in lines
    ]
    return [el("h2", "The books"), el("div", el("table", head, rows), class_="table")]


def _report(run: DemoRun, result: RegionLoss) -> None:
    if run.as_json:
        print_json(result)
    figures = (
        ("card purchases", result.purchases),
        ("approved at the terminals", dollars(result.approved_cents)),
        ("charged in the ledger", dollars(result.charged_cents)),
        ("median response", f"{result.response_median_ms:.0f} ms"),
        ("longest pause", f"{result.pause_s:.1f} s"),
        ("ACH entries posted", f"{result.entries_posted:,} of {result.entries:,}"),
        ("debits", dollars(result.debit_cents)),
        ("credits", dollars(result.credit_cents)),
    )
    print_figures(run.console, f"{result.lost} was lost, and {result.successor} took over", figures)
