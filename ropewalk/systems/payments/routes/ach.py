"""The ACH endpoints: institutions, accounts, originators, files, settlement, returns and reports.

File submission is in `ach_files`, and account statements are in `statements`.

Checked by: tests/systems/payments/routes/test_ach.py, test_ach_shards.py, test_client.py
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final, cast

import msgspec
from msgspec.structs import replace
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.core import Page, Paged
from ropewalk.http import CallOptions, Endpoint, bad_request, operation_of
from ropewalk.net import Priority
from ropewalk.runtime import (
    LEVEL_PARAMETERS,
    TOKEN,
    Operation,
    Reply,
    ServiceHandle,
)
from ropewalk.systems.payments.banks.messages import CapCents
from ropewalk.systems.payments.processing import messages as ask_for
from ropewalk.systems.payments.processing import views
from ropewalk.systems.payments.processing.layouts import EntryState
from ropewalk.systems.payments.processing.messages import DecideHeld, Done, FileAccepted, GetAccount, GetFile
from ropewalk.systems.payments.routes.ach_files import decided
from ropewalk.systems.payments.routes.ownership import BY_HANDLER, BY_ROUTING
from ropewalk.systems.payments.routes.requests import ACH, PART, ROUTING, WINDOW, number, read_terms, reads
from ropewalk.systems.payments.routes.shard_routing import shard_of_command, window_of_all

_ACCOUNT: Final = "/institutions/{routing}/accounts/{number}"

_RETURN_FILE_PAUSE_S: Final = 0.01
"""The pause before a further part of a bank's returns. A commit takes several turns of the event loop, and would
otherwise wait in each for one part to be generated."""


class NewAccounts(msgspec.Struct, frozen=True):
    """Accounts to open atomically: all of them, or none."""

    accounts: Sequence[ask_for.NewAccount]


class Restriction(msgspec.Struct, frozen=True):
    """A restriction that blocks ACH entries for an account; `none` lifts it."""

    restriction: str


class DebitCap(msgspec.Struct, frozen=True):
    """How far a bank's settlement balance may fall below zero. Null means no limit."""

    debit_cap_cents: CapCents


class Release(msgspec.Struct, frozen=True):
    """A decision on a held file: submit it if `release`, else discard it. `who` and `why` are recorded."""

    release: bool
    who: str
    why: str = ""


class EntryDecision(msgspec.Struct, frozen=True):
    """A decision on a held entry: its `original`, or null to reject it. `who` and `why` are recorded."""

    original: ask_for.EntryId | None
    who: str
    why: str = ""


class EntriesOf(Paged, frozen=True):
    """List an ACH file's entries, optionally only those in `state`."""

    file: int
    state: str = ""


class ByHand(msgspec.Struct, frozen=True):
    """Settle the ACH entries due by `through_ns` now. 0 means the next window in which any are due."""

    through_ns: int = 0


def _list[R](
    path: str, summary: str, query: Callable[[int, int], object], *, row: type[R], cursor: str = "number"
) -> Endpoint[Paged, Page[R]]:
    """Return an endpoint that lists rows by number. `query` takes the `after` number and the limit."""
    return ACH.pages(
        path,
        summary,
        Paged,
        row=row,
        cursor=cursor,
        to_command=lambda asked: query(_after(asked), asked.limit),
        owner=BY_HANDLER,
    )


def _after(asked: Paged) -> int:
    """Parse a page's `after` cursor, or return -1. Raises Problem (400) if it is invalid."""
    return number(asked.after, "after") if asked.after else -1


def _entries(asked: EntriesOf) -> ask_for.ListEntries:
    if asked.state and asked.state.upper() not in EntryState.__members__:
        states = ", ".join(each.name.lower() for each in EntryState)
        raise bad_request(f"Invalid state {asked.state!r}. Use one of {states}.")
    return ask_for.ListEntries(asked.file, _after(asked), asked.limit, asked.state)


async def _decide(service: ServiceHandle, asked: DecideHeld, terms: CallOptions) -> Reply:
    """Release or discard a held file. For a released cross-shard file, wait for the outcome."""
    reply = await ACH.submit(service, asked, terms)
    if isinstance(reply.value, ask_for.FileUndecided):
        return await decided(service, reply.value, shard=shard_of_command(service, asked), terms=terms)
    return reply


async def _run_window(service: ServiceHandle, body: ByHand, terms: CallOptions) -> Reply:
    command = await window_of_all(service, ask_for.RunWindow(body.through_ns), terms)
    return await ACH.submit(service, command, terms)


async def _return_file(service: ServiceHandle, http: HttpRequest) -> Response:
    path = http.path_params
    query = ask_for.GetReturnFile(number(path["window"], "window"), path["routing"], number(path["part"], "part"))
    if query.part:
        await asyncio.sleep(_RETURN_FILE_PAUSE_S)
    content, token = await ACH.ask(service, query, read_terms(http), answer=bytes)
    name = f"returns-{query.window}-{query.routing}-{query.part}.ach"
    headers = {TOKEN: str(token), "content-disposition": f'attachment; filename="{name}"'}
    return Response(content, headers=headers, media_type="text/plain; charset=us-ascii")


OPEN_INSTITUTION: Final = ACH.command(
    "/institutions", "Open an institution, with its settlement, clearing and suspense accounts",
    ask_for.OpenInstitution, answer=Done, needs="operate",
)  # fmt: skip
SET_DEBIT_CAP: Final = ACH.command(
    "/institutions/{routing}/debit-cap", "Set or remove a bank's net debit cap", ask_for.SetDebitCap,
    answer=Done, method="PUT", needs="operate",
)  # fmt: skip
LIST_INSTITUTIONS: Final = _list(
    "/institutions", "List institutions by number", ask_for.ListInstitutions, row=views.InstitutionView
)
OPEN_ACCOUNTS: Final = ACH.command(
    "/accounts", "Open accounts: all of them, or none", NewAccounts,
    answer=Done, content="accounts", to_command=lambda asked: ask_for.OpenAccounts(asked.accounts), owner=BY_HANDLER,
)  # fmt: skip
LIST_ACCOUNTS: Final = _list("/accounts", "List accounts by number", ask_for.ListAccounts, row=views.AccountView)
GET_ACCOUNT: Final = ACH.query(
    _ACCOUNT, "Show an account and its balances", GetAccount, answer=views.AccountView, owner=BY_ROUTING
)
RESTRICT_ACCOUNT: Final = ACH.command(
    f"{_ACCOUNT}/restriction", "Stop ACH entries from an account, or allow them again", ask_for.RestrictAccount,
    answer=Done, method="PUT", needs="operate", owner=BY_ROUTING,
)  # fmt: skip
OPEN_ORIGINATOR: Final = ACH.command(
    "/originators",
    "Allow an institution to send files for a company",
    ask_for.OpenOriginator,
    answer=Done,
    owner=BY_ROUTING,
)
LIST_ORIGINATORS: Final = _list(
    "/originators", "List originators by number", ask_for.ListOriginators, row=views.OriginatorView
)
LIST_FILES: Final = _list(
    "/files", "List accepted files by number", ask_for.ListFiles, row=views.FileView, cursor="file"
)
GET_FILE: Final = ACH.query(
    "/files/{file}", "Show a file and the states of its entries", GetFile, answer=views.FileView, owner=BY_HANDLER
)
LIST_ENTRIES: Final = ACH.pages(
    "/files/{file}/entries",
    "List the entries of a file",
    EntriesOf,
    row=views.EntryView,
    cursor="row",
    to_command=_entries,
    owner=BY_HANDLER,
)
LIST_HELD_FILES: Final = _list(
    "/held-files", "List files that are or were held because they repeat a batch, by number", ask_for.ListHeld,
    row=views.HeldView,
)  # fmt: skip
DECIDE_HELD_FILE: Final = ACH.endpoint(
    "/held-files/{held}/decision", "Release a held file, which submits it, or discard it", DecideHeld,
    answer=cast("type[FileAccepted | Done]", FileAccepted | Done), handler=_decide, method="POST", needs="operate",
)  # fmt: skip
LIST_HELD_ENTRIES: Final = ACH.pages(
    "/held-entries", "List entries that are or were held because they fit several originals, or are marked for OFAC",
    Paged, row=views.HeldEntryView, cursor="number",
    to_command=lambda asked: ask_for.ListHeldEntries(_after(asked), asked.limit),
)  # fmt: skip
DECIDE_HELD_ENTRY: Final = ACH.command(
    "/held-entries/{held}/decision", "Choose the original of a held entry, or reject it. The next window settles it",
    ask_for.DecideHeldEntry, answer=Done, needs="operate",
)  # fmt: skip
RUN_WINDOW: Final = ACH.endpoint(
    "/windows", "Settle now. An empty body settles what is due next",
    answer=ask_for.WindowStarted, handler=_run_window, method="POST", priority=Priority.CRITICAL, needs="operate",
)  # fmt: skip
LIST_WINDOWS: Final = _list(
    "/windows", "List settlement windows with their net positions, by number", ask_for.ListWindows,
    row=views.WindowView, cursor="window",
)  # fmt: skip
GET_WINDOW: Final = ACH.query(
    "/windows/{window}", "Show a settlement window. It is closed if closed_ns is not 0", ask_for.GetWindow,
    answer=views.WindowView, owner=BY_HANDLER,
)  # fmt: skip
LIST_RETURN_FILES: Final = ACH.query(
    "/windows/{window}/returns", "List the return files of a closed window", ask_for.ListReturnFiles,
    answer=list[views.ReturnFileView], owner=BY_HANDLER,
)  # fmt: skip
LIST_NOTICES: Final = _list(
    "/notices", "List notifications of change by number", ask_for.ListNotices, row=views.NoticeView
)
GET_TRIAL_BALANCE: Final = ACH.query(
    "/reports/trial-balance", "Show all debits and credits, by purpose of the accounts", ask_for.GetTrialBalance,
    answer=views.TrialBalance,
)  # fmt: skip
GET_PROGRESS: Final = ACH.query(
    "/reports/progress", "Show what is still to be processed, and when", ask_for.GetProgress, answer=views.Progress
)

_GET_RETURN_FILE: Final = Operation(
    method="GET",
    path="/windows/{window}/returns/{routing}/{part}",
    summary="Download a return file in the NACHA format",
    handler=_return_file,
    answer={"text/plain": str},
    parameters=(WINDOW, ROUTING, PART, *LEVEL_PARAMETERS),
    group="ACH",
    needs="read",
    owner=BY_ROUTING,
)


_CONTENTS: Final[dict[type, type[msgspec.Struct]]] = {
    ask_for.RestrictAccount: Restriction,
    ask_for.SetDebitCap: DebitCap,
    DecideHeld: Release,
    ask_for.DecideHeldEntry: EntryDecision,
}
"""The JSON bodies of commands whose other fields are in the path."""


def _operation(endpoint: Endpoint[Any, Any]) -> Operation:
    """Convert an endpoint to an operation that parses requests with `reads`."""
    if endpoint.content:
        return operation_of(endpoint)
    content = None if endpoint.method == "GET" else _CONTENTS.get(endpoint.body, endpoint.body)
    return operation_of(replace(endpoint, reads=reads(endpoint.body, content=content)), body=content)


ACH_OPERATIONS: Final = (*map(_operation, ACH.endpoints), _GET_RETURN_FILE)
