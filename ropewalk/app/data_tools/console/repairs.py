"""An admin's repairs of an app's row: the forms that edit, delete and revert it, and their actions.

    GET, POST  /console/repair/APP/TABLE/KEY/edit?etag=…   also delete, and revert with &version=… and &before=UPGRADE

Promise:    only an admin repairs, also without access control. The list of actions gets no value but the masked key.
Checked by: tests/console/test_rows.py
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import msgspec
from starlette.responses import Response

from ropewalk.app.data_tools.console import bulk_repairs
from ropewalk.app.data_tools.console.row_edits import unmasked
from ropewalk.app.data_tools.console.rows import RowView, before_upgrade, is_admin, open_row
from ropewalk.app.database.limits import REPAIR_UNDO_DAYS, ROW_BYTES_MAX
from ropewalk.app.errors import Refuse
from ropewalk.app.node.admin.repair_calls import send_repair
from ropewalk.app.node.admin.table_views import row_history
from ropewalk.app.state_machine.execution.repairs import Repair, row_changed
from ropewalk.app.state_machine.repairs.undo import rows_in_words
from ropewalk.console.actions import Act, Doing, Fields, confirmation, perform, refused
from ropewalk.console.layout import Shown
from ropewalk.console.machine import NOT_SIGNED_IN
from ropewalk.console.markup import Child, el, link
from ropewalk.console.masking import masked_text
from ropewalk.console.pages.request import Asked, Desk, refusal_notice
from ropewalk.coordination.private_fields import HIDDEN
from ropewalk.errors import OutcomeUnknown, Rejected
from ropewalk.host.suspendable import run_suspendable
from ropewalk.http.problems import Problem, not_found

_KINDS: Final = {
    "edit": ("Save", "edited", f"A value that you leave as it is shown, such as {HIDDEN}, stays as it is stored."),
    "delete": ("Delete", "deleted", f"You can undo it under Repairs for {REPAIR_UNDO_DAYS} days, or until a purge."),
    "revert": ("Revert", "reverted", "The earlier values become a new version."),
}
"""Each repair's button, past participle and explanation."""

_EDITOR_LINES_MAX: Final = 24


async def show(desk: Desk, asked: Asked) -> Shown:
    """Return the form of a repair or of its undo, or the list of repairs."""
    who = _admin(asked)
    with _as_problem():
        if len(asked.path) in (0, 2):
            return await (bulk_repairs.show_undo if asked.path else bulk_repairs.show_list)(desk, asked, who)
        form = await _opened(desk, asked, who)
        if asked.get("etag") != form.view.history.etag:
            # As when the browser goes back to a form that it has sent.
            refusal, row = row_changed(), link("tables", *form.view.path)
            return Shown(form.view.title, {"detail": refusal.detail}, [], status=refusal.status, leads_to=row)
        return await form.page()


async def do(desk: Desk, asked: Asked, sent: Fields) -> str | Shown | Response:
    """Perform a repair, and return the URL of the row's page. If it is refused, return the form with the cause."""
    with _as_problem():
        if not asked.path:
            has_local_key = asked.entered.by and asked.entered.caller is None
            return await bulk_repairs.forward_step(
                desk, asked, sent, asked.entered.by if has_local_key else _admin(asked)
            )
        if len(asked.path) == 2:
            return await bulk_repairs.do_undo(desk, asked, sent, _admin(asked))
        form = await _opened(desk, asked, _admin(asked), sent)
        try:
            address = await perform(desk, asked, sent, f"{form.kind}-row", form.act, form.fields)
        except Problem as problem:
            if problem.name != "bad_why":
                raise
            form.refusal = Refuse(problem.name, str(problem), problem.status)
            return await form.page()
        return address if form.refusal is None else await form.page()


@contextmanager
def _as_problem() -> Iterator[None]:
    try:
        yield
    except Refuse as refusal:
        raise Problem(HTTPStatus(refusal.status), refusal.code, refusal.detail) from None


def _admin(asked: Asked) -> str:
    """Return the name of a request's admin. Raises Problem for anyone else."""
    if (visitor := asked.entered.visitor) is None:
        raise refused(NOT_SIGNED_IN)
    if not is_admin(asked):
        raise Problem(HTTPStatus.FORBIDDEN, "may_not", "Only an admin may repair rows.")
    return asked.entered.by or visitor.name


async def _opened(desk: Desk, asked: Asked, who: str, sent: Fields | None = None) -> _RepairForm:
    if len(asked.path) != 4 or asked.path[3] not in _KINDS:
        raise not_found("There is no such repair.")
    if asked.path[3] == "revert" and not asked.get("version"):
        raise asked.invalid("version")
    return _RepairForm(await open_row(desk, asked), asked, sent or {}, who)


class _RepairForm:
    """One repair of a row, with the fields that were `sent` for it."""

    def __init__(self, view: RowView, asked: Asked, sent: Fields, who: str) -> None:
        self.view, self.kind, self._sent, self._who = view, asked.path[3], sent, who
        self._asked, self._etag = asked, asked.get("etag")
        self._version = asked.number("version") if self.kind == "revert" else None
        self._upgrade = asked.get("before")
        self.refusal: Refuse | None = None
        self.fields = {"title": view.title}
        button, _, explanation = _KINDS[self.kind]
        can_undo = view.history.keep_ns or self.kind == "delete"
        undoing = "" if can_undo else " This table keeps no history, so this can't be undone."
        self.act = Act(
            f"{self.kind.capitalize()} {{title}}?",
            f"{explanation} No event is published.{undoing}",
            button,
            (),
            lambda _: link("tables", *view.path),
            self._run,
            # Not the title, which a form that is sent again may no longer find.
            f"a row of {view.definition.name}",
            names_rivals=False,
        )

    async def page(self) -> Shown:
        view, refusal, inputs = self.view, self.refusal, list[Child]()
        if refusal is not None:
            inputs.append(refusal_notice(masked_text(refusal.detail or refusal.code)))
        sent, etag = self._sent.get("row"), self._etag
        if self.kind == "edit" and view.latest.row and etag != view.history.etag:
            # The edit was of older values. Saving it again as it is would undo the change that came between.
            inputs.append(el("details", el("summary", "Your edit, which was not saved"), el("pre", sent)))
            sent, etag = None, view.history.etag
        if self.kind == "edit":
            text = sent or msgspec.json.format(msgspec.json.encode(view.shown(view.latest))).decode()
            lines = min(text.count("\n") + 2, _EDITOR_LINES_MAX)
            inputs.append(el("label", "Row, as JSON", for_="row"))
            inputs.append(el("textarea", text, id="row", name="row", rows=lines, required=True, spellcheck="false"))
        elif self.kind == "delete":
            inputs += await run_suspendable(self._preview)
        elif self._version is not None:
            history = await row_history(view.node, view.definition.name, view.key, below=self._version + 1)
            if not history.versions or history.versions[0].number != self._version:
                raise not_found("This version is no longer kept.")
            inputs.append(view.changes(view.latest, before_upgrade(history.versions[0], self._upgrade)))
        to = link("repair", *view.path, self.kind, etag=etag, version=self._version, before=self._upgrade or None)
        page = confirmation(self.act, self.fields, to=to, who=self._who, inputs=inputs, why=self._sent.get("why", ""))
        return msgspec.structs.replace(page, place="tables", status=200 if refusal is None else refusal.status)

    async def _run(self, doing: Doing) -> str:
        view = self.view
        try:
            if self.kind != "revert" and (view.history.etag != self._etag or not view.latest.row):
                raise OutcomeUnknown("This form was sent before.") if doing.is_repeat else row_changed()
            if self.kind == "delete":
                return await run_suspendable(partial(self._delete, doing))
            row = self._edited() if self.kind == "edit" else None
            repair = Repair(
                view.definition.name, view.key, self._etag, doing.who, doing.why, row, self._version, self._upgrade
            )
            await send_repair(view.node, repair, request_id=doing.terms.request_id, caller=doing.terms.caller)
        except Refuse as refusal:
            # A validator's message may quote the row, and viewers read the list of actions.
            self.refusal = refusal
            raise Rejected(f"The repair of {view.title} was refused: {refusal.code}.") from refusal
        return f"{view.title} was {_KINDS[self.kind][1]}."

    def _preview(self) -> list[Child]:
        view = self.view
        send = bulk_repairs.sender(view.node, self._asked, self._who)
        with bulk_repairs.planned_deletion(send, view.definition.name, view.key) as plan:
            preview = plan.preview()
            lost = f" No undo brings back the {preview.unreadable:,} that the code can't migrate."
            return [
                el(
                    "p",
                    el("strong", f"This deletes {rows_in_words(preview.rows)}."),
                    lost if preview.unreadable else None,
                ),
                el("input", type="hidden", name="rows", value=plan.fingerprint()),
            ]

    def _delete(self, doing: Doing) -> str:
        view = self.view
        send = bulk_repairs.sender(view.node, self._asked, doing.who, doing.why)
        with bulk_repairs.planned_deletion(send, view.definition.name, view.key) as plan:
            if plan.fingerprint() != self._sent.get("rows"):
                changed = Refuse("row_changed", "The rows that go with it have changed. Check them again.")
                raise OutcomeUnknown("This form was sent before.") if doing.is_repeat else changed
            plan.begin()
            with bulk_repairs.in_steps():
                sum(plan.apply())
                record = plan.finish()
            for each in plan.skipped():
                raise Refuse(each.code, each.detail)
        return f"{view.title} was deleted: {rows_in_words(record.deleted)}, as repair {record.id}."

    def _edited(self) -> str:
        view = self.view
        try:
            edited = msgspec.json.decode(self._sent.get("row", ""), type=dict[str, Any])
            shown = view.shown(view.latest)
            if missing := sorted((shown.keys() & view.definition.fields.keys()) - edited.keys()):
                raise ValueError(f"`{missing[0]}` is missing. Give the whole row")
            row = unmasked(edited, shown, msgspec.json.decode(view.latest.row))
            if len(json := msgspec.json.encode(row)) > ROW_BYTES_MAX:
                raise ValueError(f"it has {len(json)} bytes, over the limit of {ROW_BYTES_MAX}")
            return json.decode()
        except (ValueError, RecursionError) as error:
            raise Refuse("invalid_row", f"This can't be saved: {error}.", 422) from error
