"""Generates the reference pages from the code: `python -m tools.reference.pages docs/reference`.

Each page has a function that returns its text. The figures, here and in the README, are the saved results of the
benchmarks. `site_pages` are only in the built site, since they repeat `--help`, `/docs` and modules' docstrings.

Checked by: tests/manual/test_docs.py, tests/style/test_promises.py
"""

import ast
import importlib
import inspect
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import numpy as np

from ropewalk import Applied, Service, errors
from ropewalk.console.alerts import RULES
from ropewalk.coordination.jobs.service import with_jobs
from ropewalk.coordination.locks.service import coordination
from ropewalk.events.webhooks.service import with_webhooks
from ropewalk.http import problems
from ropewalk.http.application import document_of
from ropewalk.observability.metrics import REGISTRY
from ropewalk.replication.sites.service import at_site
from ropewalk.runtime.cluster.scale_out import COSTS_FILE
from ropewalk.systems.clinical.service import clinical
from ropewalk.systems.commerce.service import commerce
from ropewalk.systems.logistics.service import logistics
from ropewalk.systems.media.service import media_with
from ropewalk.systems.media.store import Store
from ropewalk.systems.payments.ach.problems import Code
from ropewalk.systems.payments.ach.reasons import CHANGE_CODES, REFUSED_CHANGE_CODES, RETURN_REASONS, ReturnReason
from ropewalk.systems.payments.cards.tokens import new_key
from ropewalk.systems.payments.ledger import layout
from ropewalk.systems.payments.ledger.statuses import AccountStatus, TransferStatus
from ropewalk.systems.payments.routes.cards import card_operations
from ropewalk.systems.payments.service import payments
from tools.reference.check import check_page
from tools.reference.command_line import command_line_page
from tools.reference.configuration import configuration_page
from tools.reference.fhir import fhir_page
from tools.reference.ignored_elements import ignored_elements_page
from tools.reference.inline_figures import write_figures
from tools.reference.markdown import number, one_line, table
from tools.reference.measured import RESULTS, headlines, measured_page
from tools.reference.options import app_page, write_options
from tools.reference.public_api import PACKAGE, exporting_modules
from tools.reference.rest import CONVENTIONS, Schema, rest_page, with_listed_types
from tools.reference.scale_out import capacity_tables, costs_in
from tools.reference.system_tables import system_tables_page

GENERATED: Final = "<!-- Written by `make reference`. -->\n"
TABLE: Final = re.compile(r"(<!-- measured -->\n).*?(<!-- end -->)", re.DOTALL)

_DOCS: Final = "../../docs"
"""The manual's folder, as seen from the `site_pages`."""

_MET_BY_USERS: Final = re.compile(r"^[A-Z].*(_MAX|_MIN)(_|$)|KEPT|TIMEOUT|LEASE")
_INTERNAL: Final = frozenset(
    [
        "UNENDED_MAX",
        "REMEMBERED_MAX",
        "JOB_TIMERS_FIRED_MAX",
        "LANES_VISITED_MAX",
        "JOURNAL_PAGE_MAX",
        "CACHED_MAX",
        "BATCH_APPLY_MAX_S",
        "AWARENESS_MAX",
        "HELPED_MAX",
        "RETRY_TOKENS_MAX",
        "HEDGE_TOKENS_MAX",
        "EJECTED_SHARE_MAX",
        "EJECTION_MAX_S",
        "REPAIRS_MAX",
        "GATHER_MAX_S",
        "GATHERED_MAX",
        "STATES_HELD_MAX",
        "SUBJECTS_READ_MAX",
        "EVENTS_LOOKED_MAX",
        "TERM_ATTEMPTS_MAX",
        "READ_RECORDS_MAX",
    ]
)
"""Names that look like those of limits, but only divide work into steps or apply to the replay of old logs."""


class Limit(NamedTuple):
    """One bound: its name, its value as text, and its reason."""

    name: str
    value: str
    reason: str


def pages() -> dict[str, str]:
    """Return each generated page of docs/reference by its file name."""
    return {name: f"{GENERATED}\n{write()}" for name, write in _PAGES.items()}


def site_pages() -> dict[str, str]:
    """Return the pages that only the site has, by their file names. Their folder is two levels below the root."""
    return {"command-line.md": command_line_page(), **_rest_pages(), "promises.md": _promises()}


def limits_of(path: Path) -> list[Limit]:
    """The bounds that a `limits.py` declares, in its order; the string behind one is its reason."""
    module = importlib.import_module(".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts))
    body = ast.parse(path.read_text()).body
    limits = []
    for node, following in zip(body, [*body[1:], None], strict=True):
        match node, following:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(reason))):
                limits.append(Limit(name, number(getattr(module, name)), one_line(reason)))
            case ast.AnnAssign(target=ast.Name(id=name)), _:
                limits.append(Limit(name, number(getattr(module, name)), ""))
    return limits


def filled_readme(readme: str, results: Path) -> str:
    """Return the README with its table of figures filled in."""
    return TABLE.sub(lambda found: found[1] + headlines(results) + found[2], readme)


def main(folder: Path) -> None:
    """Write every page into `folder`, and the figures into the README, the hand-written pages and the package."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in pages().items():
        (folder / name).write_text(text)
    write_options(folder)
    root = folder.resolve().parents[1]
    readme = root / "README.md"
    readme.write_text(filled_readme(readme.read_text(), RESULTS))
    write_costs(root / "docs" / "operations" / "scaling.md")
    write_figures(root, RESULTS)


def write_costs(page: Path) -> None:
    """Write the measured ratios of scaling into the package, and the tables of costs into a page."""
    costs, tables = costs_in(RESULTS), iter(capacity_tables(RESULTS))
    COSTS_FILE.write_bytes(msgspec.json.format(msgspec.json.encode(costs)) + b"\n")
    page.write_text(TABLE.sub(lambda found: found[1] + next(tables) + found[2], page.read_text()))


# The pages.


def _errors() -> str:
    kinds = [kind for kind in vars(errors).values() if inspect.isclass(kind) and issubclass(kind, Exception)]
    rows = [(f"`{kind.__name__}`", one_line(inspect.getdoc(kind) or "")) for kind in kinds]
    begin = "# Errors\n\n[The chapter on commands](../book/commands.md#handle-errors) says what to do about each.\n\n"
    return begin + table(("error", "meaning"), rows)


def is_for_users(limit: Limit) -> bool:
    """Return True for a bound or a retention time that a caller can meet, and False for a tuning constant."""
    return bool(_MET_BY_USERS.search(limit.name)) and limit.name not in _INTERNAL


def _limits() -> str:
    parts = [
        (
            "# Limits\n\nIf a limit is reached, the caller gets an error or a reply that names it, unless "
            "its entry says otherwise. Each package's `limits.py` has these, and its tuning constants.\n"
        )
    ]
    for path in sorted(PACKAGE.rglob("limits.py")):
        lines = [f"- `{each.name}` {each.value}: {each.reason}\n" for each in limits_of(path) if is_for_users(each)]
        # The lowest layer of `app` has the limits of all its layers.
        package = path.parent.relative_to(PACKAGE).as_posix().replace("app/database", "app")
        parts += [f"## {package}\n\n{''.join(lines)}"] if lines else []
    return "\n".join(parts)


def _console_rules() -> str:
    told = "The first page of [the console](../operations/runbook.md#the-console) lists what these rules find."
    begin = f"# What needs a person\n\n{told}\n\n"
    return begin + table(("rule", "applies"), [(rule.name, rule.applies) for rule in RULES])


class Add(msgspec.Struct, frozen=True, tag=True):
    """Add to a counter."""

    counter: str
    amount: int


def _counters() -> Schema:
    """Return the document of a small service, with all that every service has."""
    counters = Service.keyed("counters", commands=Add, value=int, reply=int, apply=lambda _, __: Applied(0))
    return document_of(with_jobs(with_webhooks(counters)))


def _rest_pages() -> dict[str, str]:
    """Return the pages of the HTTP APIs. Each leaves out what an earlier one has."""
    begin = (
        "# REST API\n\nThe HTTP API of a service that runs with `ropewalk serve`. The service in this "
        "example is named `counters` and has one command, `Add`. Your own service shows its API at "
        "`/docs`.\n\nErrors are problem documents (RFC 9457, `application/problem+json`):\n"
    )
    about = {
        "webhooks": f"Only services [with webhooks]({_DOCS}/reference/events.md#webhooks) have these.",
        "cards": _ABOUT_CARDS,
    }
    about["jobs"] = (
        f"Only apps and services with [jobs]({_DOCS}/reference/jobs.md), workflows or saga tasks have these."
    )
    counters = _counters()
    page = f"{begin}\n```text\n{_errors_over_http()}\n```\n\n{CONVENTIONS}\n{rest_page(counters, about=about)}"
    written, earlier = {"rest.md": page}, {"rest.md": with_listed_types(counters, page)}
    for system, (guide, made) in _SYSTEMS.items():
        begin = (
            f"# REST API of {system}\n\nThe HTTP API of `ropewalk up {system}`, in addition to that of [every "
            f"service](rest.md), and with its [conventions](rest.md#conventions). [A guide]({_DOCS}/{guide}.md) "
            "shows how to use it.\n"
        )
        name, document = f"{system}-rest.md", document_of(made())
        written[name] = f"{begin}\n{rest_page(document, about=about, earlier=earlier)}"
        earlier[name] = with_listed_types(document, written[name])
    return written


def _payments_with_cards() -> Service:
    """Return payments with a card port: which key it has does not show."""
    return msgspec.structs.replace(payments, operations=(*payments.operations, *card_operations(new_key())))


_ABOUT_CARDS: Final = (
    "These exist only if `ropewalk up payments` runs with `--cards-port`. Otherwise the answer is 404."
)


def _errors_over_http() -> str:
    """The part of the module's docstring that is a table."""
    return inspect.cleandoc((inspect.getdoc(problems) or "").split("\n\n")[1])


def _promises() -> str:
    parts = [
        (
            "# Promises of each module\n\n"
            "The guarantees of the public API and of the systems' state machines, and where each "
            "ends. A module's docstring names the tests that check it. Internal modules state theirs there too.\n"
        )
    ]
    public, package = exporting_modules(), ""
    for path in sorted(PACKAGE.rglob("*.py")):
        place = path.relative_to(PACKAGE)
        module = ".".join((PACKAGE.name, *place.with_suffix("").parts))
        is_met = module in public or path.name == "machine.py"
        docstring = ast.get_docstring(ast.parse(path.read_text())) or ""
        if "\nPromise:" in docstring and is_met and place.parts[0] not in _TOOLKITS:
            if package != (package := "/".join(place.parent.parts[: 2 if place.parts[0] == "systems" else 1])):
                parts.append(f"\n## {package}\n")
            parts.append(_promise(place, docstring))
    return "\n".join(parts).replace("\n\n\n", "\n\n") + "\n"


def _promise(place: Path, docstring: str) -> str:
    said = {name: one_line(text) for name, text in _SAID.findall(docstring)}
    ends = f" *Not given:* {said['Not given']}" if "Not given" in said else ""
    name = "/".join(place.with_suffix("").parts[2 if place.parts[0] == "systems" else 1 :])
    return f"- [{name}](../../ropewalk/{place.as_posix()}): {said['Promise']}{ends}"


_TOOLKITS: Final = frozenset({"cli", "cli_toolkit", "host"})
"""Packages whose promises concern only the authors of plug-ins."""

_SAID: Final = re.compile(r"^(Promise|Not given|Checked by):(.*?)(?=\n\S|\n\n|\Z)", re.MULTILINE | re.DOTALL)


def _metrics() -> str:
    # A module registers its metrics when it is imported.
    importlib.import_module("ropewalk.systems.payments.cards.server")
    importlib.import_module("ropewalk.runtime.archive.archiver")
    suffixes = {"counter": "_total", "info": "_info"}
    rows = sorted(
        (f"`{each.name}{suffixes.get(each.type, '')}`", each.type, each.documentation) for each in REGISTRY.collect()
    )
    begin = (
        "# Metrics\n\n`/metrics` has these in the format of Prometheus. Metrics of partitions are "
        "labelled with `service` and `partition`, those of clients with `client` and `target`, and "
        "those of webhooks with `service` and `endpoint`. Times are in seconds. Over OTLP the names of counters "
        "have no `_total`.\n\n"
    )
    return begin + table(("metric", "kind", "meaning"), rows)


def _ledger_results() -> str:
    begin = (
        "# Ledger results\n\nThe result of each account or transfer in a request. Numbers and "
        "meanings are those of TigerBeetle. If several apply, you get the one that is listed first.\n"
    )
    return "\n".join([begin, _statuses("Accounts", AccountStatus), _statuses("Transfers", TransferStatus)])


def _statuses(title: str, kinds: type[AccountStatus] | type[TransferStatus]) -> str:
    rows = [(str(int(each)), f"`{each.name.lower()}`", each.meaning) for each in kinds]
    return f"## {title}\n\n{table(('number', 'result', 'why'), rows)}"


def _ledger_layout() -> str:
    """The rows of bulk requests; a field of 128 bits is two words, low word first."""
    begin = (
        "# Ledger rows\n\nRequests and replies in bulk are rows as `application/octet-stream`, "
        "little-endian, in TigerBeetle's layout. All rows of a request or reply are of one kind.\n"
    )
    return "\n".join([begin, *(_layout(name, getattr(layout, name)) for name in _ROWS)])


_ROWS: Final = ("ACCOUNT", "TRANSFER", "RESULT", "ID", "BALANCE", "ACCOUNT_FILTER", "QUERY_FILTER")


def _layout(name: str, dtype: np.dtype[np.void]) -> str:
    rows = []
    offset = 0
    for field in dtype.names or ():
        size = dtype[field].itemsize * (2 if field.endswith("_low") else 1)
        if not field.endswith("_high"):
            rows.append((str(offset), str(size), f"`{field.removesuffix('_low')}`"))
            offset += size
    return f"## {name}: {dtype.itemsize} bytes\n\n{table(('offset', 'bytes', 'field'), rows)}"


def _ach_problems() -> str:
    rows = [(f"`{code.value}`", code.sentence) for code in Code]
    begin = (
        "# Problems of ACH files\n\nThe codes of the errors and warnings that `ropewalk payments ach "
        "validate` reports.\n\n"
    )
    return begin + table(("code", "meaning"), rows)


def _ach_reasons() -> str:
    returns = [(each.code, each.title, _time(each), each.stage.value) for each in RETURN_REASONS.values()]
    changes = [(code, title, "") for code, title in CHANGE_CODES.items()]
    changes += [(code, title, "refuses a notification") for code, title in REFUSED_CHANGE_CODES.items()]
    return (
        "# Codes of returned ACH entries\n\n## Returns\n\n"
        + table(("code", "reason", "time", "stage"), returns)
        + "\n## Notifications of change\n\n"
        + table(("code", "what is corrected", ""), changes)
    )


def _time(reason: ReturnReason) -> str:
    match reason.banking_days, reason.calendar_days:
        case int(days), _:
            return f"{days} banking days"
        case _, int(days):
            return f"{days} days"
        case _:
            return "none given"


_SYSTEMS: Final[dict[str, tuple[str, Callable[[], Service]]]] = {
    "coordination": ("services/coordination", lambda: coordination),
    "payments": ("systems/payments", _payments_with_cards),
    "commerce": ("systems/commerce", lambda: commerce),
    "clinical": ("systems/clinical", lambda: at_site(clinical, "site1")),
    "logistics": ("systems/logistics", lambda: logistics),
    "media": ("systems/media", lambda: media_with(Store(Path("blobs")))),
}
"""Each system's guide, and a function that returns its service."""

_PAGES: Final[dict[str, Callable[[], str]]] = {
    "app.md": app_page,
    "check.md": check_page,
    "configuration.md": configuration_page,
    "fhir.md": fhir_page,
    "errors.md": _errors,
    "limits.md": _limits,
    "console-rules.md": _console_rules,
    "metrics.md": _metrics,
    "ledger-results.md": _ledger_results,
    "ledger-rows.md": _ledger_layout,
    "ach-problems.md": _ach_problems,
    "ach-reasons.md": _ach_reasons,
    "industry-tables.md": system_tables_page,
    "ignored-elements.md": ignored_elements_page,
    "measured.md": measured_page,
}

if __name__ == "__main__":
    main(Path(sys.argv[1]))
