"""ACH on unfriendly input, over HTTP on one node: cards beside huge files, and small files among many banks."""

import asyncio
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count, pairwise
from statistics import mean, median

from benchmarks.harness.environment import peak_mb, processor_s
from benchmarks.measures import Measure, Result, Setting
from benchmarks.payments.ach_network import Network, batch_of, header_of, network, payroll
from benchmarks.rows.cards import issue_cards, purchase, terminal
from benchmarks.servers.processes import main_thread_s
from ropewalk.systems.payments.ach.builder import build, returned
from ropewalk.systems.payments.ach.reader import read, write

_ENTRIES = 1_000_000
_MEDIAN_ENTRIES = 130_000
_RETURNS_SUBMITTED = 10_000
_CARDS = 1_000
_CARD_EVERY_S = 0.01
_SMALL_FILE_ENTRIES = 300
_SMALL_FILES = 1_000
_BANKS = (4, 400, 4_000)


def run_cards(setting: Setting) -> Result:
    """Measure a card's longest wait during each stage of two large files: one is posted, and one is returned."""
    entries, waits_ms, traces = setting.scale.count(_ENTRIES), {}, count(1)
    with network(setting.folder) as node:
        issue_cards(str(node.http.base_url), _CARDS)
        banks, refusing = node.open_banks(4), node.open_banks(4, own_books=False)
        node.submit(payroll(0, banks[0], banks + refusing, entries=100))
        node.settle()
        posted, refused = (
            payroll(1, banks[0], banks, entries=entries),
            payroll(2, banks[0], refusing, entries=entries),
        )
        returns, returns_count = _returns_of(posted, banks[0], banks[1], setting.scale.count(_RETURNS_SUBMITTED))

        def during(stage: str, work: Callable[[], object]) -> None:
            setting.tell(stage)
            waits_ms[f"{stage} ms"] = 1e3 * max(asyncio.run(_waits_s(node, work, traces, time.perf_counter)))

        def clear(content: bytes, kind: str, expected: int) -> None:
            node.submit(content)
            node.download(node.settle(), kind, entries=expected)

        windows: list[int] = []
        during("upload", lambda: node.submit(posted))
        during("settlement", lambda: windows.append(node.settle()))
        during("download", lambda: node.download(windows[0], "deliveries", entries=entries))
        during("a bank's returns", lambda: clear(returns, "deliveries", returns_count))
        during("all returned", lambda: clear(refused, "returns", entries))
    name = "a card's longest wait while 1,000,000 ACH entries are uploaded, settled, returned and downloaded"
    longest_ms = max(waits_ms.values())
    return Result([Measure(name, "ms", longest_ms, more_is_better=False, must=500, aim=100, details=waits_ms)])


def run_cards_median(setting: Setting) -> Result:
    """Measure the processor time that the node's event loop uses while a card waits: alone, and beside ACH work."""
    entries, traces = setting.scale.count(_MEDIAN_ENTRIES), count(1)
    with network(setting.folder) as node:
        issue_cards(str(node.http.base_url), _CARDS)
        banks = node.open_banks(4)
        node.submit(payroll(0, banks[0], banks, entries=100))
        node.settle()
        posted = payroll(1, banks[0], banks, entries=entries)
        returns, _ = _returns_of(posted, banks[0], banks[1], entries // 100)
        stages: dict[str, Callable[[], object]] = {
            "alone": partial(time.sleep, setting.scale.seconds),
            "upload": partial(node.submit, posted),
            "settlement": node.settle,
            "returns": lambda: (node.submit(returns), node.settle()),
        }
        waits_ms = {}
        for stage, work in stages.items():
            setting.tell(stage)
            waits_s = asyncio.run(_waits_s(node, work, traces, partial(main_thread_s, node.pid)))
            waits_ms[f"{stage} ms"] = 1e3 * median(waits_s)
    alone_ms, *beside_ms = waits_ms.values()
    name = "a card's median wait beside ACH work, against a lone card: processor time"
    ratio = mean(beside_ms) / alone_ms
    return Result([Measure(name, "times", ratio, more_is_better=False, must=18, aim=8, details=waits_ms)])


def run_banks(setting: Setting) -> Result:
    """Measure the node's processor time for an entry of a small file, from its upload to its download."""
    costs = [_cost(setting, banks) for banks in _BANKS]
    name = f"ACH: an entry's cost with {_BANKS[1]} receiving banks, against {_BANKS[0]}"
    ratio = Measure(name, "times", costs[1].value / costs[0].value, more_is_better=False, must=4, aim=1.2)
    return Result([*costs, ratio])


def _cost(setting: Setting, banks_full: int) -> Measure:
    setting.tell(f"{banks_full:,} banks")
    folder, files = setting.folder / f"{banks_full}", setting.scale.count(_SMALL_FILES)
    folder.mkdir()
    entries = files * _SMALL_FILE_ENTRIES
    with network(folder) as node:
        banks = node.open_banks(max(setting.scale.count(banks_full), _BANKS[0]))
        node.submit(payroll(files, banks[0], banks, entries=_SMALL_FILE_ENTRIES))
        node.settle()
        used_s = [processor_s(node.pid)]
        for number in range(files):
            node.submit(payroll(number, banks[number % len(banks)], banks, entries=_SMALL_FILE_ENTRIES))
        used_s.append(processor_s(node.pid))
        window = node.settle()
        used_s.append(processor_s(node.pid))
        node.download(window, "deliveries", entries=entries)
        used_s.append(processor_s(node.pid))
        costs_us = [1e6 * (after - before) / entries for before, after in pairwise(used_s)]
        details = dict(zip(("upload µs", "settlement µs", "download µs"), costs_us, strict=True))
        details["peak MB"] = peak_mb(node.pid)
    name = f"ACH: an entry's processor time in {_SMALL_FILES:,} files of {_SMALL_FILE_ENTRIES}, {banks_full:,} banks"
    return Measure(name, "µs", sum(costs_us), more_is_better=False, details=details)


def _returns_of(content: bytes, sender: str, receiver: str, limit: int) -> tuple[bytes, int]:
    """Return a file in which a bank returns its first entries of payroll number 1, and their number."""
    file, batch = read(content).file, batch_of(1, receiver)
    if file is None:
        raise AssertionError("the payroll is not valid")
    entries = file.entries[file.entries["rdfi"] == int(receiver[:8])][:limit]
    for account, cents, trace, rdfi in entries[["account", "amount_cents", "trace", "rdfi"]].tolist():
        batch.add(
            transaction_code=21, routing_number=sender, account=account.decode(), amount_cents=cents,
            individual_name="ADA", addenda=[returned("R03", trace=trace, rdfi=rdfi)],
        )  # fmt: skip
    return write(build(header_of(3, receiver), [batch])), entries.size


async def _waits_s(
    node: Network, work: Callable[[], object], traces: Iterator[int], now_s: Callable[[], float]
) -> list[float]:
    """Send purchases, one at a time, while `work` runs in a thread. Return each one's wait by the clock `now_s`."""
    waits_s: list[float] = []
    async with terminal(node.cards) as client, asyncio.TaskGroup() as tasks:
        working = tasks.create_task(asyncio.to_thread(work))
        while not waits_s or not working.done():
            began_s = now_s()
            await purchase(client, next(traces), _CARDS)
            waits_s.append(now_s() - began_s)
            await asyncio.wait([working], timeout=_CARD_EVERY_S)
    return waits_s
