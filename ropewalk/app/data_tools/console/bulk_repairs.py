"""The console's part in `repairs`: the list of repairs, their undo, and the steps of `ropewalk repair`.

    GET        /console/repair              the repairs of the undo period
    GET, POST  /console/repair/APP/ID       the undo of one
    POST       /console/repair              {"app": …, "reason": …, "step": …}

The command line sends its steps here because only the console knows admins without access control.

Checked by: tests/console/test_deletions.py, tests/app/state_machine/repairs/test_command.py
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from itertools import islice
from typing import Final, cast

import msgspec
from starlette.responses import Response

from ropewalk.app.callables.registry import apps_among
from ropewalk.app.database.limits import CONSOLE_REPAIR_ROWS_MAX, REPAIR_UNDO_DAYS
from ropewalk.app.database.transactions.queue import moment_of
from ropewalk.app.errors import Refuse
from ropewalk.app.node.admin.repair_calls import send_step
from ropewalk.app.node.admin.row_copies import find_copies
from ropewalk.app.state_machine.repairs.messages import (
    ApplyStep,
    DescribeTable,
    FindCopies,
    RepairRecord,
    RepairStep,
    StepReply,
    TableDescription,
    UndoStep,
)
from ropewalk.app.state_machine.repairs.plan import PlanState, RepairPlan, SendStep
from ropewalk.app.state_machine.repairs.undo import find_repair, list_repairs, rows_in_words, undo_steps
from ropewalk.console.actions import Act, Doing, Fields, confirmation, own_of, perform, refused
from ropewalk.console.layout import Section, Shown, heading, table
from ropewalk.console.limits import ROWS_PAGE, WHY_CHARS_MAX
from ropewalk.console.markup import Child, el, link
from ropewalk.console.masking import masked_text
from ropewalk.console.messages import BeginAs, Begun, End, Refused
from ropewalk.console.pages.request import Asked, Desk, ask_link
from ropewalk.core.codec import checksum
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.suspendable import run_suspendable, wait_on_loop
from ropewalk.http.problems import bad_request, not_found
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.operations import JSON

_STEP: Final[msgspec.json.Decoder[RepairStep | FindCopies]] = msgspec.json.Decoder(RepairStep | FindCopies)


def sender(node: Node, asked: Asked, who: str, reason: str = "") -> SendStep:
    """Return a function that sends an admin's steps from within `run_suspendable`."""

    def send(step: RepairStep) -> StepReply:
        sending = partial(
            send_step, node, msgspec.json.encode(step), who=who, reason=reason, caller=asked.entered.caller
        )
        return msgspec.json.decode(wait_on_loop(sending), type=StepReply)

    return send


@contextmanager
def planned_deletion(send: SendStep, name: str, key: bytes) -> Iterator[RepairPlan]:
    """Yield the complete plan of one row's deletion. Raises Refuse if it can't be deleted here."""
    with closing(sqlite3.connect(":memory:")) as database:
        plan = RepairPlan(database, send, PlanState(cast(TableDescription, send(DescribeTable(name)).table), True))
        plan.add([(1, msgspec.json.encode(key.hex()), "")])
        rows = sum(plan.check())
        for found in plan.complete():
            if (rows := rows + found) > CONSOLE_REPAIR_ROWS_MAX:
                detail = f"More than {CONSOLE_REPAIR_ROWS_MAX:,} rows refer to it. Use `ropewalk repair --delete`."
                raise Refuse("too_large", detail, 413)
        for each in plan.skipped():
            raise Refuse(each.code, each.detail)
        yield plan


@contextmanager
def in_steps() -> Iterator[None]:
    """Keep the failure of a later step from being reported as if nothing had changed."""
    try:
        yield
    except (NotAccepted, Rejected) as error:
        raise OutcomeUnknown(f"{error} The list of repairs shows what was done.") from error


async def forward_step(desk: Desk, asked: Asked, sent: Fields, who: str) -> Response:
    """Run a step of the command line. The list of actions gets each repair and its undo."""
    node, json, reason = _app(desk, sent.get("app", "")), sent.get("step", "").encode(), sent.get("reason", "")
    try:
        step = _STEP.decode(json)
    except (ValueError, RecursionError) as error:
        raise bad_request(f"This is no step of a repair: {error}") from error
    if len(reason := masked_text(reason)) > WHY_CHARS_MAX:
        raise bad_request(f"The reason has {len(reason)} characters, over the limit of {WHY_CHARS_MAX}.")
    if isinstance(step, FindCopies):
        code = apps_among(desk.sources.services)[node.name]
        copies = await find_copies(node, code, code.tables[step.table]) if step.table in code.tables else None
        return Response(msgspec.json.encode(StepReply(copies=copies)), media_type=JSON)
    if isinstance(step, ApplyStep) and not step.number:
        await _record_action(desk, "repair-rows", f"{step.id} of {step.table}", who, reason)
    elif isinstance(step, UndoStep) and not (step.is_dry_run or step.is_rollback):
        await _record_action(desk, "undo-repair", step.id, who, reason)
    return Response(await send_step(node, json, who=who, reason=reason, caller=asked.entered.caller), media_type=JSON)


async def _record_action(desk: Desk, what: str, repair: str, who: str, reason: str) -> None:
    key, own = checksum(f"{what} {repair} {who} {reason}".encode()).hex(), own_of(desk)
    begun = (await own.call(BeginAs(key, "", what, f"repair {repair}", reason, link("repair"), by=who))).value
    if isinstance(begun, Refused):
        raise refused(begun)
    if not cast(Begun, begun).action.result:
        verb = "Repair" if what == "repair-rows" else "The undo of repair"
        await own.call(End(key, f"{verb} {repair} was started on the command line."))


async def show_list(desk: Desk, asked: Asked, who: str) -> Shown:
    """Return the page of all apps' newest repairs."""

    def read() -> list[tuple[str, RepairRecord]]:
        senders = {app: sender(_app(desk, app), asked, who) for app in apps_among(desk.sources.services)}
        return [(app, each) for app, send in senders.items() for each in islice(list_repairs(send), ROWS_PAGE)]

    records = sorted(await run_suspendable(read), key=lambda each: -each[1].time_ns)
    rows: list[list[Child]] = [
        [
            [f"{moment_of(each.time_ns):%Y-%m-%d %H:%M:%S}", el("small", f"{app} {each.id}")],
            [each.who, el("small", el("q", each.reason))],
            f"{'Deleted' if each.deleted else 'Changed'} {rows_in_words(each.deleted or each.changed)}",
            each.state,
            ask_link("Undo", link("repair", app, each.id)) if each.rows_in_effect and not each.purged_ns else None,
        ]
        for app, each in records
    ]
    lead = f"The newest deletions and bulk repairs. Each can be undone for {REPAIR_UNDO_DAYS} days, or until a purge."
    listed = table(("Time (UTC)", "Admin", "Effect", "State", "Action"), rows, caption="Repairs")
    sections = [
        Section("head", heading("Repairs", lead=lead), "whole"),
        Section("repairs", listed if rows else el("p", "There are none.", class_="lead"), "whole"),
    ]
    data = [{"app": app, **each.summary} for app, each in records]
    return Shown("Repairs", data, sections, "tables", is_live=False)


async def show_undo(desk: Desk, asked: Asked, who: str) -> Shown:
    """Return the form of an undo."""
    page = confirmation(*await _undo_act(desk, asked, who), to=link("repair", *asked.path), who=who)
    return msgspec.structs.replace(page, place="tables")


async def do_undo(desk: Desk, asked: Asked, sent: Fields, who: str) -> str:
    """Undo a repair, and return the URL of the list."""
    return await perform(desk, asked, sent, "undo-repair", *await _undo_act(desk, asked, who))


async def _undo_act(desk: Desk, asked: Asked, who: str) -> tuple[Act, Fields]:
    node, id_ = _app(desk, asked.path[0]), asked.path[1]
    record = await run_suspendable(partial(find_repair, sender(node, asked, who), id_))
    command = f"ropewalk repair --app {node.name} --undo {id_}"
    if record.rows_in_effect > CONSOLE_REPAIR_ROWS_MAX:
        detail = f"This repair has more than {CONSOLE_REPAIR_ROWS_MAX:,} rows. Use `{command}`."
        raise Refuse("too_large", detail, 413)

    def undo(doing: Doing) -> str:
        codes, after = set[str](), record
        with in_steps():
            for reply in undo_steps(sender(node, asked, doing.who, doing.why), record):
                codes.update(each.code for each in reply.skipped)
                [after] = reply.records
        # A validator's message may quote a row, and viewers read the list of actions.
        left = f"Rows were skipped ({', '.join(sorted(codes)) or 'unreadable'}): see `{command}`."
        if after.rows_in_effect and after.restored == record.restored:
            raise Rejected(left)
        return f"Restored {rows_in_words(after.restored)}. {left if after.rows_in_effect else ''}".rstrip()

    act = Act(
        "Undo repair {id}?",
        "This restores {rows}. A row that has changed since stays as it is.",
        "Undo",
        (),
        lambda _: link("repair"),
        lambda doing: run_suspendable(partial(undo, doing)),
        "repair {id}",
        names_rivals=False,
    )
    return act, {"id": id_, "rows": rows_in_words(record.deleted or record.changed)}


def _app(desk: Desk, name: str) -> Node:
    apps = list(apps_among(desk.sources.services))
    if name not in apps and (name or len(apps) > 1):
        raise not_found(f"Name one of the apps that run here, with --app: {', '.join(apps)}.")
    return desk.sources.services[name or apps[0]]
