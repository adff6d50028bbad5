"""`ropewalk demo story`: orders go through a shop, a bank, a warehouse and a carrier. Two are killed midway.

Each has its own process, on the embedded engine. `examples/story` has the warehouse, an app, and the story, which
calls them like any client. An installed package has a copy of it in this folder. `story_page` shows it live.

Checked by: tests/systems/test_story.py
"""

import asyncio
import logging
import os
import sys
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack, suppress
from importlib import import_module
from pathlib import Path
from time import perf_counter
from types import ModuleType
from typing import Any, Final

from rich.console import Console
from rich.progress import Progress, TextColumn
from rich.table import Table
from rich.text import Text

from ropewalk.cli import INSTALLED, DemoRun, demo_folder, print_json, start_process, stop_signal
from ropewalk.console import CONSOLE_SYSTEMS_VARIABLE
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.host import background_tasks, now_ns
from ropewalk.systems.commerce.checkout.external_payments import HANDLER
from ropewalk.systems.payments.jit import DISABLE_JIT
from ropewalk.systems.story_page.journal import Journal, Outage
from ropewalk.systems.story_page.server import serving_story

LAMPS: Final = 30
BUYERS: Final = 100

_FOLDERS: Final = (Path(__file__).parent / "story_example", Path(__file__).parents[2] / "examples" / "story")
_NAME: Final = "ropewalk_story"

_STARTS: Final = 100
_AGAIN_S: Final = 0.5
"""The delay between attempts to restart a system whose port is still in use."""

_PAUSE_S: Final = 0.5
"""The time between buyers if the story has a viewer."""

_TOLD: Final = {
    "refused": "{}: the bank refuses this card. Its lamp is on the shelf again.",
    "reported twice": "{} sends a report twice. It counts once.",
    "reported late": "{} sends a report late, after its last delivery. No parcel goes back.",
}
_COUNTED: Final = ("bought", "packed", "delivered")


def telling() -> ModuleType:
    """Import and return the example's `telling` module, which runs the story."""
    return _example("telling")


def _example(module: str) -> ModuleType:
    if _NAME not in sys.modules:
        package = ModuleType(_NAME)
        package.__path__ = [str(each) for each in _FOLDERS if each.is_dir()]
        sys.modules[_NAME] = package
    return import_module(f"{_NAME}.{module}")


class _System:
    """A system's process, which can be killed and restarted with the same address and data."""

    def __init__(self, folder: Path, stack: AsyncExitStack, name: str, *words: str, **environment: str) -> None:
        self._folder, self._stack, self.name, self._port = folder, stack, name, 0
        # To compile the ledger would take longer than the whole story.
        self._environment = {DISABLE_JIT: "1", **environment}
        self._words = (*words, "--engine", f"sqlite:{folder}/{name}")
        self._process: asyncio.subprocess.Process | None = None
        self.url = ""

    async def start(self) -> None:
        """Start the system's process, on its previous port if it has run before."""
        self.url, self._process = await self._stack.enter_async_context(
            start_process(self._folder, self.name, *self._words, port=self._port, environment=self._environment)
        )
        self._port = int(self.url.rpartition(":")[2])

    def kill(self) -> int:
        """Kill the process with SIGKILL, and return its pid."""
        process = self._started()
        # Somebody else may have killed it just now.
        with suppress(ProcessLookupError):
            process.kill()
        return process.pid

    async def keep_running(self, say: Callable[[str], None], outages: list[Outage]) -> None:
        """Restart the process whenever it exits, since the story would otherwise wait for ever."""
        while True:
            await self._started().wait()
            outages.append(outage := Outage(self.name, now_ns()))
            for attempt in range(_STARTS):
                try:
                    await self.start()
                    break
                except NotAccepted:
                    if attempt == _STARTS - 1:
                        raise
                    await asyncio.sleep(_AGAIN_S)
            outage.back_ns = now_ns()
            down_s = (outage.back_ns - outage.down_ns) / 10**9
            say(f"The {self.name} is back after {down_s:.1f} s. Buyers have only waited.")

    def _started(self) -> asyncio.subprocess.Process:
        if self._process is None:
            raise NotAccepted(f"The {self.name} does not run.")
        return self._process


async def _start_systems(folder: Path, stack: AsyncExitStack, urls: dict[str, str]) -> tuple[_System, ...]:
    """Start and return the shop, the bank, the carrier and the warehouse. Add each to `urls` once it is up."""

    async def started(system: _System) -> _System:
        await system.start()
        urls[system.name] = system.url
        return system

    bank = await started(_System(folder, stack, "bank", "up", "payments"))
    carrier = await started(_System(folder, stack, "carrier", "up", "logistics"))
    environment = {HANDLER: "bank", CONSOLE_SYSTEMS_VARIABLE: f"bank={bank.url},carrier={carrier.url}"}
    shop = await started(_System(folder, stack, "shop", "up", "commerce", "--keep-minutes", "1440", **environment))
    return shop, bank, carrier, await started(_warehouse(folder, stack, shop_url=shop.url, carrier_url=carrier.url))


def _warehouse(folder: Path, stack: AsyncExitStack, *, shop_url: str, carrier_url: str) -> _System:
    root = Path(__file__).parents[2]
    package = ".".join(next(each for each in _FOLDERS if each.is_dir()).relative_to(root).parts)
    path = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(root)]))
    words = "serve", f"{package}.warehouse:app"
    return _System(folder, stack, "warehouse", *words, SHOP_URL=shop_url, CARRIER_URL=carrier_url, PYTHONPATH=path)


def run_demo(run: DemoRun) -> None:
    """Run `ropewalk demo story`."""
    if "logistics" not in INSTALLED:
        raise Rejected("The story needs the system logistics, which is not installed. Run another demonstration.")
    # While the bank is away, the till logs each payment that fails.
    logging.getLogger("ropewalk").addHandler(logging.NullHandler())
    if not asyncio.run(show_story(run.console, port=run.port, stays=run.stays, as_json=run.as_json)):
        raise SystemExit(1)


async def show_story(
    console: Console,
    *,
    port: int = 0,
    stays: bool = False,
    as_json: bool = False,
    lamps: int = LAMPS,
    buyers: int = BUYERS,
) -> bool:
    """Start the three systems and the warehouse, run the story, and return whether their totals agree.

    With `stays` it runs slowly enough to watch, and if they agree, it stays up until Ctrl-C. With `as_json` the
    figures are also printed as JSON.
    """
    began_s = perf_counter()
    async with demo_folder() as folder:
        console.print(
            f"A shop has {lamps} lamps left, and {buyers} buyers want one. "
            "Starting it, a bank, a warehouse and a carrier."
        )
        async with AsyncExitStack() as stack:
            journal = Journal(lamps=lamps, buyers=buyers)
            url = await stack.enter_async_context(serving_story(journal, port=port))
            if stays:
                console.print(f"Watch it live: [bold cyan]{url}[/]")
            systems = shop, bank, carrier, warehouse = await _start_systems(folder, stack, journal.urls)
            console.print()
            await stack.enter_async_context(background_tasks(journal.follow(_example("systems"), _example("till"))))
            with Progress(TextColumn("{task.description}"), console=console, transient=True) as live:
                teller = _Teller(live, bank, warehouse, journal)
                async with background_tasks(
                    *(each.keep_running(live.console.print, journal.outages) for each in systems)
                ):
                    books = await telling().tell(
                        shop.url, bank.url, carrier.url, warehouse.url,
                        say=teller.say, lamps=lamps, buyers=buyers, pause_s=_PAUSE_S if stays else 0.0,
                    )  # fmt: skip
            journal.close(books._asdict(), agree=books.agree)
            followed = f"{url}/console/traces/{teller.trace}"
            seconds = round(perf_counter() - began_s, 1)
            if as_json:
                print_json({**books._asdict(), "agree": books.agree, "seconds": seconds, "console": followed})
            console.print(table_of(books._asdict()))
            if not books.agree:
                console.print("[red]The books don't agree.[/]")
                return False
            console.print(f"[green]All books agree[/], after {seconds:.0f} s.\n")
            if stays:
                console.print(f"Follow each order from the click to the doorstep: [bold cyan]{url}[/]")
                invite = f"ropewalk console invite NAME --url {shop.url}"
                console.print(f"To sign in to the shop's console: {invite}", style="dim", soft_wrap=True)
                console.print("Ctrl-C stops it.")
                await stop_signal().wait()
                console.print("Stopping, and deleting the data.")
            else:
                console.print("Without --once it stays up, so that you can follow each order in a browser.")
    return True


class _Teller:
    """A progress display that kills the bank when half of the lamps are bought, and the warehouse at a third."""

    def __init__(self, live: Progress, bank: _System, warehouse: _System, journal: Journal) -> None:
        self._live, self._bank, self._warehouse, self._lamps = live, bank, warehouse, journal.lamps
        self._journal = journal
        self._task = live.add_task("")
        self._counts: Counter[str] = Counter()
        self.trace = ""

    def say(self, what: str, who: str) -> None:
        """Report a story event, `what`, about the buyer or order `who`."""
        self._counts[what] += 1
        if what == "bought":
            self.trace = who
        if what == "paying":
            self._journal.began_ns = self._journal.began_ns or now_ns()
            self._journal.clicks_ns[who] = now_ns()
        if what in _TOLD:
            self._journal.notes.append((now_ns(), _TOLD[what].format(who)))
            self._live.console.print(_TOLD[what].format(who))
        if what == "bought" and self._counts[what] == self._lamps // 2:
            self._live.console.print(f"[red]kill -9 {self._bank.kill()}[/]: the bank, while buyers pay")
        if what == "packed" and self._counts[what] == self._lamps // 3:
            self._live.console.print(f"[red]kill -9 {self._warehouse.kill()}[/]: the warehouse, while it packs")
        counts = "  ".join(f"{each} {self._counts[each]}" for each in _COUNTED)
        self._live.update(self._task, description=counts)


def table_of(books: Mapping[str, Any]) -> Table:
    """Return a table of all systems' totals, with mismatches in red."""
    table = Table(show_header=False, title="The books", title_justify="left")
    table.add_column()
    table.add_column()
    table.add_column(justify="right")
    groups = (
        (
            ("shop", "lamps sold", "sold"),
            ("shop", "orders delivered", "orders"),
            ("bank", "payments received", "payments"),
            ("carrier", "parcels delivered", "parcels"),
        ),
        (("shop", "price of the lamps sold", "due"), ("bank", "money received", "received")),
        (("bank", "all debits", "debits"), ("bank", "all credits", "credits")),
    )
    for group in groups:
        usual, _ = Counter(books[name] for _, _, name in group).most_common(1)[0]
        for who, what, name in group:
            number = books[name]
            shown = f"{number / 100:,.2f}" if group is not groups[0] else f"{number:,}"
            table.add_row(who, what, Text(shown, style="green" if number == usual else "bold red"))
        table.add_section()
    return table
