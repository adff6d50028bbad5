"""`ropewalk demo payments`: a one-minute tour of ACH, cards, transfers and settlement on two shards.

Checked by: tests/cli/test_demo.py
"""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec
from rich.console import Console
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn
from rich.table import Table
from rich.text import Text

from ropewalk import open_engine, open_node
from ropewalk.cli import DemoRun, demo_folder, dollars, print_json, stop_signal
from ropewalk.console import console_on, pluralize
from ropewalk.errors import invariant
from ropewalk.http import async_http_client, serving
from ropewalk.systems.payments.ach import write
from ropewalk.systems.payments.ach.reasons import RETURN_REASONS
from ropewalk.systems.payments.ach.samples import ACCOUNTS, SAMPLES, bulk
from ropewalk.systems.payments.banks.views import TrialBalance
from ropewalk.systems.payments.cards.client import connected_cards
from ropewalk.systems.payments.cards.masking import masked
from ropewalk.systems.payments.cards.specification import load_specification
from ropewalk.systems.payments.cli.cards_port import CardsPort, with_cards
from ropewalk.systems.payments.cli.compile_progress import compile_ledger, suggest_numba
from ropewalk.systems.payments.demo import scenario
from ropewalk.systems.payments.demo.scenario import DemoBank, DemoTerminal
from ropewalk.systems.payments.processing.messages import FileAccepted
from ropewalk.systems.payments.processing.views import FileView, WindowView
from ropewalk.systems.payments.service import payments_with

SHARDS = 2
ENCODING = "1987-ascii"
RETURNS_SHOWN = 12
TRANSFER_ID = 900_001
TRANSFER_CENTS = 1_234_56
CARD_FUNDS_CENTS = 5_000_00

_PAGE = "console/systems/payments"
_WATCH_S = 6.0
"""The pause before settlement, in which a viewer can open the page."""


def run_demo(run: DemoRun, *, entries: int, seconds: float) -> None:
    """Run `ropewalk demo payments`."""
    console = run.console
    console.print("Payments on this machine: files, a transfer, a card, settlement, the books and a burst.")
    if run.stays:
        console.print("Afterwards it stays up for you to try, until Ctrl-C. With --once it exits.")
    suggest_numba(console)
    compile_ledger(console)
    asyncio.run(_tour(console, port=run.port, entries=entries, seconds=seconds, stays=run.stays))


async def _tour(console: Console, *, port: int, entries: int, seconds: float, stays: bool) -> None:
    async with demo_folder() as folder:
        engine = open_engine(f"sqlite:{folder}/payments")
        opened = CardsPort("127.0.0.1", 0, f"{folder}/card.key", ENCODING)
        service, beside = with_cards(payments_with(shards=SHARDS), opened)
        async with (
            open_node(service, engine) as node,
            console_on({node.name: node}, engine) as pages,
            serving(node, port=port, more=pages.operations()) as url,
            beside["cards"](node) as address,
            async_http_client(url, timeout=2 * scenario.ANSWER_S) as client,
        ):
            if stays:
                console.print(f"Watch the banks settle: [bold cyan]{url}/{_PAGE}[/]\n", soft_wrap=True)
            where = f" on [cyan]{url}[/], card messages on [cyan]{address}[/]" if stays else ""
            console.print(
                f"[bold]Payments is up[/]{where}; its {SHARDS} shards are SQLite in {folder}\n", soft_wrap=True
            )
            _tell(console, "started", {"url": url, "cards": address})
            bank = DemoBank(node, client)
            accounts = await bank.open()
            console.print(f"Opened 4 institutions and {accounts:,} accounts, and paid money in.\n")
            await _show_files(console, bank, entries=entries)
            await _show_transfer(console, bank)
            connect = partial(connected_cards, *_host_and_port(address), load_specification(ENCODING))
            await _show_card(console, bank, DemoTerminal(connect))
            if stays:
                with console.status("The entries wait for their settlement windows."):
                    await asyncio.sleep(_WATCH_S)
            await _show_settlement(console, bank)
            await _show_burst(console, bank, seconds=seconds)
            if stays:
                _show_pages(console, url)
                # Until Ctrl-C, which is the usual end from here on; before, it breaks off what is being shown.
                await stop_signal().wait()
            console.print("Stopping, and deleting its data.")


def _tell(console: Console, step: str, result: Mapping[str, object] | msgspec.Struct) -> None:
    """Print a result as JSON if human-readable output is turned off."""
    if console.quiet:
        print_json({"step": step, **msgspec.to_builtins(result)})


async def _show_files(console: Console, bank: DemoBank, *, entries: int) -> None:
    files = {**_examples(), f"generated ({entries:,} entries)": write(bulk(entries))}
    table = Table(
        "file", "verdict", "batches", "entries", "debits", "credits", title="ACH files", title_justify="left"
    )
    for column in table.columns[2:]:
        column.justify = "right"
    errors: list[str] = []
    with _bars(console) as bars:
        for name, content in files.items():
            bar = bars.add_task(name, total=len(content))
            reply = await bank.submit(content, on_part=lambda size, bar=bar: bars.advance(bar, size))  # type: ignore[misc]
            match reply:
                case FileAccepted() as file:
                    amounts = (dollars(file.debit_cents), dollars(file.credit_cents))
                    counts = (f"{file.batches:,}", f"{file.entries:,}")
                    table.add_row(Text(name), "[green]accepted[/]", *counts, *amounts)
                    _tell(console, "file", {"name": name, "verdict": "accepted", **msgspec.to_builtins(file)})
                case scenario.FileRefused() as refused:
                    table.add_row(Text(name), "[red]refused[/]")
                    _tell(console, "file", {"name": name, "verdict": "refused", "errors": refused.errors})
                    errors += [f"  {name}, line {e.line}, {e.record} {e.field}: {e.message}" for e in refused.errors]
                case other:
                    table.add_row(Text(name), f"[red]{other}[/]")
    console.print(table)
    console.print("\n".join(errors), style="dim", markup=False)
    console.print()


async def _show_transfer(console: Console, bank: DemoBank) -> None:
    """Show a transfer between two shards, in a two-phase commit."""
    payer = ACCOUNTS[0]
    payee = next(each for each in ACCOUNTS if bank.shard_of(each) != bank.shard_of(payer) and each.status == "open")
    parties = (payer, payee)
    before = [await bank.account(each) for each in parties]
    statuses = await bank.transfer_twice(TRANSFER_ID, payer=payer, payee=payee, cents=TRANSFER_CENTS)
    after = [await bank.account(each) for each in parties]
    table = _table("A transfer between shards, in two-phase commit", ("account", "shard"), ("before", "after"))
    for each, old, new in zip(parties, before, after, strict=True):
        table.add_row(each.name, str(bank.shard_of(each)), dollars(old.balance_cents), dollars(new.balance_cents))
    console.print(table)
    moved = [new.balance_cents - old.balance_cents for old, new in zip(before, after, strict=True)]
    invariant(moved == [-TRANSFER_CENTS, TRANSFER_CENTS], "moved in both shards, once", moved=moved)
    _tell(
        console, "transfer", {"amount_cents": TRANSFER_CENTS, "statuses": statuses, "before": before, "after": after}
    )
    console.print(f"Sent twice with one id: [green]{statuses[0]}[/], then {statuses[1]}; it moved once.\n")


async def _show_card(console: Console, bank: DemoBank, terminal: DemoTerminal) -> None:
    """Show card messages over TCP: a decline, a hold, a partial completion, and a reversed hold."""
    holder = next(each for each in ACCOUNTS if each.opening_cents == CARD_FUNDS_CENTS and each.status == "open")
    await scenario.issue_card(bank, holder)
    table = _table(
        f"Card {masked(scenario.CARD)} of {holder.name}, ISO 8583 over TCP",
        ("message", "answer"),
        ("amount", "available"),
    )

    async def ask(what: str, kind: str, cents: int, *, name: str = "") -> str:
        answer, named = await terminal.ask(kind, cents, name=name)
        available = (await bank.account(holder)).available_cents
        table.add_row(f"{kind} {what}", f"{answer['t']} code {answer['39']}", dollars(cents), dollars(available))
        told = {"message": kind, "answer": answer["t"], "code": answer["39"]}
        _tell(console, "card", {**told, "amount_cents": cents, "available_cents": available})
        return named

    await ask("authorise more than is available", "0100", 10 * CARD_FUNDS_CENTS)
    hold = await ask("authorise", "0100", 60_00)
    await ask("complete: spend 45 of it", "0220", 45_00, name=hold)
    hold = await ask("authorise again", "0100", 20_00)
    await ask("reverse that", "0420", 20_00, name=hold)
    console.print(table)
    console.print()


def _host_and_port(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


async def _show_settlement(console: Console, bank: DemoBank) -> None:
    for window in await bank.settle():
        console.print(_positions(window))
        _tell(console, "window", window)
        for file in await bank.return_files(window.window):
            entries = pluralize(file.entries, "return or answer", "returns and answers")
            console.print(f"  a file of {entries} goes out to {file.routing}", style="dim")
    console.print()
    files = await bank.files()
    console.print(_ends(files))
    for settled in files:
        _tell(console, "settled_file", settled)
    console.print(await _returns(bank, files))
    _show_balance(console, await bank.trial_balance())


def _ends(files: Sequence[FileView]) -> Table:
    ends = ("posted", "returned", "rejected")
    table = _table("State of every entry", ("file", "from"), ("entries", *ends))
    for file in files:
        counts = [file.states[name].entries for name in ends]
        table.add_row(str(file.file), file.origin, f"{file.entries:,}", *[f"{count:,}" for count in counts])
        invariant(sum(counts) == file.entries, "every entry is posted, returned or rejected", file=file)
    return table


async def _returns(bank: DemoBank, files: Sequence[FileView]) -> Table:
    table = _table("Returned", ("name", "account", "reason"), ("amount",))
    for file in files:
        for entry in (await bank.returned(file.file))[:RETURNS_SHOWN]:
            known = RETURN_REASONS.get(entry.reason)
            title = f"{entry.reason} {known.title}" if known else entry.reason
            table.add_row(entry.name, entry.account, title, dollars(entry.amount_cents))
    return table


def _positions(window: WindowView) -> Table:
    title = f"Window {window.window}, settled {window.settled}: {window.posted:,} posted, {window.returned} returned"
    table = _table(title, ("institution",), ("owes", "is owed", "net"))
    for position in window.positions:
        amounts = (dollars(position.owed_cents), dollars(position.due_cents), dollars(position.net_cents))
        table.add_row(position.name, *amounts)
    invariant(sum(position.net_cents for position in window.positions) == 0, "net positions cancel out")
    return table


def _show_balance(console: Console, balance: TrialBalance) -> None:
    table = _table("The books", ("accounts for",), ("number", "debits", "credits"))
    for line in balance.lines:
        table.add_row(line.what, f"{line.accounts:,}", dollars(line.debit_cents), dollars(line.credit_cents))
    table.add_section()
    table.add_row("all", "", dollars(balance.debit_cents), dollars(balance.credit_cents), style="bold")
    console.print(table)
    invariant(balance.debit_cents == balance.credit_cents, "debits equal credits")
    _tell(console, "books", balance)
    console.print("[green]Debits equal credits, to the cent.[/]\n")


async def _show_burst(console: Console, bank: DemoBank, *, seconds: float) -> None:
    with _rate(console) as bars:
        bar = bars.add_task("a burst of transfers", total=seconds, rate="")

        def show(burst: scenario.Burst) -> None:
            bars.update(bar, completed=burst.seconds, rate=f"{burst.transfers / burst.seconds:,.0f} transfers/s")

        burst = await bank.burst(seconds, on_batch=show)
    _tell(console, "burst", burst)
    rate = burst.transfers / max(burst.seconds, 1e-9)
    console.print(
        f"{burst.transfers:,} transfers in {burst.seconds:.1f} s: [bold]{rate:,.0f} a second[/], all durable."
    )
    balance = await bank.trial_balance()
    invariant(balance.debit_cents == balance.credit_cents, "debits equal credits")
    console.print("[green]Debits still equal credits.[/]\n")


def _show_pages(console: Console, url: str) -> None:
    console.print("Try it (Ctrl-C stops it):")
    for path, what in (
        (_PAGE, "banks, positions, caps and windows"),
        ("docs", "every operation, to try in the browser"),
        ("files", "the files and what became of their entries"),
        ("windows", "settlement windows and net positions"),
        ("health", "state of the service"),
        ("metrics", "for Prometheus"),
    ):
        console.print(f"  [cyan]{url}/{path}[/]  {what}")


def _examples() -> dict[str, bytes]:
    """Return the files in the repository's `examples/ach`, or regenerate them if it is missing."""
    folder = Path("examples/ach")
    found = sorted(folder.glob("*.ach"))
    if found:
        return {path.name: path.read_bytes() for path in found}
    return {name: make() for name, make in SAMPLES.items()}


def _table(title: str, texts: Sequence[str], numbers: Sequence[str]) -> Table:
    table = Table(*texts, title=title, title_justify="left")
    for name in numbers:
        table.add_column(name, justify="right")
    return table


def _bars(console: Console) -> Progress:
    columns = (TextColumn("{task.description}", markup=False), BarColumn(), DownloadColumn())
    return Progress(*columns, console=console, transient=True)


def _rate(console: Console) -> Progress:
    return Progress(TextColumn("{task.description}"), BarColumn(), TextColumn("{task.fields[rate]}"), console=console)
