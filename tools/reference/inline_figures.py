"""The measured figures inside the sentences of hand-written pages and of the advisor.

    One process completes <!-- checkouts -->250<!-- end --> checkouts a second.

Checked by: tests/manual/test_inline_figures.py
"""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from tools.reference.measured import COMMANDS, READS, WORKFLOWS, Figure, figures_in, rounded

PAGES: Final = ("README.md", "docs/operations/advise.md")

SHOP_FIGURES: Final = "ropewalk/systems/commerce/measured.json"
"""The figures of the shop's note in the advisor."""

_MARKED: Final = re.compile(r"(<!-- (\w+) -->)[^<\n]*(<!-- end -->)")

_FLEET: Final = "300,000 devices, a connection for each fix"
_FLEET_DEVICES: Final = 300_000
_FIX_EVERY_MS: Final = 30_000
_CARDS: Final = "card purchases over TCP at 1,000 a second"
_CHECKOUTS: Final = "checkouts completed with a payment worker, 64 connections"
_CONNECTIONS: Final = "a fix's processor time on a new connection, against a kept one, 256 callers"


def inline_figures(results: Path) -> dict[str, str]:
    """Return the text of each figure, by its name in the pages."""
    saved = figures_in(results)
    checkouts, fix_ms = saved[Figure(_CHECKOUTS)], saved[Figure(f"{_FLEET}: processor time")]
    values = {
        "reads_speedup": saved[READS.ours] / saved[READS.theirs],
        "commands_speedup": saved[COMMANDS.ours] / saved[COMMANDS.theirs],
        "workflows_speedup": saved[WORKFLOWS.ours] / saved[WORKFLOWS.theirs],
        "checkouts": checkouts,
        "checkouts_simulated": saved[Figure("checkouts completed with a simulated payment, 64 connections")],
        "checkouts_workers": saved[Figure("checkouts: upper bound of 4 workers against one")],
        "checkout_worker_ms": saved[Figure(_CHECKOUTS, "worker_us")] / 1_000,
        "million_checkouts_minutes": 1_000_000 / checkouts / 60,
        "fix_ms": fix_ms,
        "fix_new_connection": saved[Figure(_CONNECTIONS)],
        "fleet_mb": saved[Figure(f"{_FLEET}: memory at most")],
        "fleet_cores": _FLEET_DEVICES * fix_ms / _FIX_EVERY_MS,
        "devices_per_core": _FIX_EVERY_MS / fix_ms,
        "card_p50_ms": saved[Figure(f"{_CARDS}, p50")],
        "card_p99_ms": saved[Figure(f"{_CARDS}, p99")],
    }
    return {name: rounded(value) for name, value in values.items()}


def filled(page: str, figures: Mapping[str, str]) -> str:
    """Return a page with its marked figures replaced. Raises KeyError for an unknown name."""
    return _MARKED.sub(lambda marked: marked[1] + figures[marked[2]] + marked[3], page)


def files_with_figures(root: Path, results: Path) -> dict[Path, str]:
    """Return the text that each file with figures should have."""
    figures = inline_figures(results)
    shop = {name: figures[name] for name in ("checkouts", "checkouts_workers")}
    pages = {root / name: filled((root / name).read_text(), figures) for name in PAGES}
    return {**pages, root / SHOP_FIGURES: json.dumps(shop, indent=2) + "\n"}


def write_figures(root: Path, results: Path) -> None:
    """Bring the figures in a repository's files up to date."""
    for path, text in files_with_figures(root, results).items():
        path.write_text(text)
