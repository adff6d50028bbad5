"""The payments endpoints, for Python clients that use `ropewalk.http`.

    from ropewalk.http import BlockingClient
    from ropewalk.systems.payments.client import CREATE_TRANSFERS, GET_ACCOUNT, GetAccount, Transfer, Transfers

    bank = BlockingClient("http://127.0.0.1:8080")
    ada = bank.ask(GET_ACCOUNT, GetAccount("991000122", "1"))
    paid = bank.ask(CREATE_TRANSFERS, Transfers([Transfer(id="1", debit_account_id=ada.ledger_id, …)]))

Checked by: tests/systems/payments/routes/test_client.py
"""

from collections.abc import Hashable, Sequence
from itertools import islice
from typing import Any, Final

import msgspec

from ropewalk.core import Paged, page_of, page_type
from ropewalk.http import CallOptions, CoalescingRule, Router, after_number, check_page
from ropewalk.runtime import Reply, ServiceHandle
from ropewalk.systems.payments.banks.limits import PAGE_MAX
from ropewalk.systems.payments.banks.messages import GetAccount, GetStatement, NewAccount, OpenInstitution
from ropewalk.systems.payments.controls.messages import GetAccountControls, GetSeal
from ropewalk.systems.payments.instant.messages import InstantSettings, ListWaiting
from ropewalk.systems.payments.ledger.limits import ROWS_MAX
from ropewalk.systems.payments.ledger.records import Account, Transfer
from ropewalk.systems.payments.processing import views
from ropewalk.systems.payments.processing.messages import DecideHeld, DecideHeldEntry, EntryId, FileAccepted, GetFile
from ropewalk.systems.payments.routes.ach import (
    DECIDE_HELD_ENTRY,
    DECIDE_HELD_FILE,
    GET_ACCOUNT,
    GET_FILE,
    LIST_ACCOUNTS,
    LIST_FILES,
    LIST_HELD_ENTRIES,
    LIST_HELD_FILES,
    OPEN_ACCOUNTS,
    OPEN_INSTITUTION,
    NewAccounts,
)
from ropewalk.systems.payments.routes.ach_files import submit_file
from ropewalk.systems.payments.routes.cards import (
    CHANGE_CARD,
    GET_CARD,
    LIST_CARDS,
    LIST_PROGRAMMES,
    LIST_STAND_INS,
    OPEN_PROGRAMME,
    CardChanges,
    CardsOf,
    CardState,
    GetCard,
    PlasticCard,
    PlasticCards,
    Programme,
    StandInsAsked,
    issue_cards,
    set_card_state,
)
from ropewalk.systems.payments.routes.controls import (
    FREEZE,
    GET_CONTROLS,
    GET_SEALS,
    LIST_CONTROLS,
    REVERSE,
    SET_LIMITS,
    UNFREEZE,
    AccountLimits,
    ControlsAsked,
    Reversal,
)
from ropewalk.systems.payments.routes.controls import Freezing as Freeze
from ropewalk.systems.payments.routes.controls import Reason as Unfreeze
from ropewalk.systems.payments.routes.instant import LIST_WAITING, SET_INSTANT_SETTINGS
from ropewalk.systems.payments.routes.ledger import (
    ACCOUNT_CREATION,
    GET_TRANSFER,
    TRANSFER_CREATION,
    GetTransfer,
    Results,
)
from ropewalk.systems.payments.routes.statements import read_statement

__all__ = [
    "CHANGE_CARD", "CREATE_ACCOUNTS", "CREATE_TRANSFERS", "DECIDE_HELD_ENTRY", "DECIDE_HELD_FILE", "FREEZE",
    "GET_ACCOUNT", "GET_CARD", "GET_CONTROLS", "GET_FILE", "GET_SEALS", "GET_TRANSFER", "ISSUE_CARDS",
    "LIST_ACCOUNTS", "LIST_CARDS", "LIST_CONTROLS", "LIST_FILES", "LIST_HELD_ENTRIES", "LIST_HELD_FILES",
    "LIST_PROGRAMMES", "LIST_STAND_INS", "LIST_STATEMENT", "LIST_WAITING", "OPEN_ACCOUNTS", "OPEN_INSTITUTION",
    "OPEN_PROGRAMME", "REVERSE", "SET_CARD_STATE", "SET_INSTANT_SETTINGS", "SET_LIMITS", "SUBMIT_FILE", "UNFREEZE",
    "Account", "AccountLimits", "Accounts", "AchFile", "CardChanges", "CardState", "CardsOf", "ControlsAsked",
    "DecideHeld", "DecideHeldEntry", "EntryId", "Freeze", "GetAccount", "GetAccountControls", "GetCard", "GetFile",
    "GetSeal", "GetTransfer", "InstantSettings", "ListWaiting", "NewAccount", "NewAccounts", "OpenInstitution",
    "Paged", "PlasticCard", "PlasticCards", "Programme", "Reversal", "StandInsAsked", "StatementOf", "Transfer",
    "Transfers", "Unfreeze",
]  # fmt: skip

_SHARD_BITS: Final = 64
"""The low bits of an account id, which don't affect its shard."""


class Accounts(msgspec.Struct, frozen=True):
    """Ledger accounts to create. Each succeeds or fails independently."""

    accounts: Sequence[Account]


class Transfers(msgspec.Struct, frozen=True):
    """Transfers to create: independently, or atomically if `together` is set."""

    transfers: Sequence[Transfer]
    together: bool = False


class AchFile(msgspec.Struct, frozen=True):
    """An ACH file to submit. `repeats` handles duplicate batches: hold, which is the default, or warn."""

    content: bytes
    repeats: str | None = None


class StatementOf(Paged, frozen=True):
    """List the statement lines of an account."""

    routing: str
    number: str


def _going_together(name: str, *, fields: Sequence[str]) -> CoalescingRule[Any, Results]:
    """Return the rule that coalesces requests whose rows have no flags.

    Requests are merged only if their accounts, named by `fields`, are in the same shards. Otherwise one shard could
    delay work for another.
    """

    def kind(asked: Accounts | Transfers) -> Hashable:
        rows: Sequence[Account | Transfer] = getattr(asked, name)
        if not rows or getattr(asked, "together", False) or any(row.flags for row in rows):
            return None
        try:
            return frozenset([int(getattr(row, field)) >> _SHARD_BITS for row in rows for field in fields])
        except ValueError:
            # The service says what is wrong with it.
            return None

    def split(answer: Results, counts: Sequence[int]) -> list[Results]:
        results = iter(answer.results)
        return [Results(list(islice(results, count))) for count in counts]

    return CoalescingRule(
        kind=kind,
        count=lambda asked: len(getattr(asked, name)),
        join=lambda bodies: type(bodies[0])([row for body in bodies for row in getattr(body, name)]),
        split=split,
        rows_max=ROWS_MAX,
    )


async def _list_statement(service: ServiceHandle, body: StatementOf, terms: CallOptions) -> Reply:
    check_page(body, rows_max=PAGE_MAX)
    query = GetStatement(body.routing, body.number, after_number(body, first=0), body.limit)
    statement, token = await read_statement(service, query, terms)
    return Reply(page_of(statement.lines, body, cursor="timestamp"), token)


async def _create_accounts(service: ServiceHandle, body: Accounts, terms: CallOptions) -> Reply:
    return await ACCOUNT_CREATION.from_json(service, msgspec.json.encode(body.accounts), terms, together=False)


async def _create_transfers(service: ServiceHandle, body: Transfers, terms: CallOptions) -> Reply:
    return await TRANSFER_CREATION.from_json(
        service, msgspec.json.encode(body.transfers), terms, together=body.together
    )


async def _submit_file(service: ServiceHandle, body: AchFile, terms: CallOptions) -> Reply:
    return await submit_file(service, body.content, terms, repeats=body.repeats)


# Over HTTP, raw operations serve these paths, because they also speak other formats than JSON.
_ROUTER: Final = Router()
LIST_STATEMENT: Final = _ROUTER.endpoint(
    "/institutions/{routing}/accounts/{number}/statement",
    "Show what moved on an account, oldest first",
    answer=page_type(views.StatementLine),
    handler=_list_statement,
)
CREATE_ACCOUNTS: Final = _ROUTER.endpoint(
    "/ledger/accounts",
    "Create accounts, each with its own result",
    answer=Results,
    handler=_create_accounts,
    method="POST",
    content="accounts",
    joins=_going_together("accounts", fields=["id"]),
)
CREATE_TRANSFERS: Final = _ROUTER.endpoint(
    "/ledger/transfers",
    "Create transfers, each with its own result",
    answer=Results,
    handler=_create_transfers,
    method="POST",
    content="transfers",
    joins=_going_together("transfers", fields=["debit_account_id", "credit_account_id"]),
)
SUBMIT_FILE: Final = _ROUTER.endpoint(
    "/files", "Submit an ACH file", answer=FileAccepted, handler=_submit_file, method="POST", content="content"
)
ISSUE_CARDS: Final = issue_cards()
SET_CARD_STATE: Final = set_card_state()
