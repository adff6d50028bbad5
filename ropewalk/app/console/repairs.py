"""An admin's repairs of an app's row: the forms that edit, delete and revert it, and their actions.

    GET, POST  /console/repair/APP/TABLE/KEY/edit?etag=…        also delete, and revert with &version=…

Promise:    only an admin repairs, also without access control. The list of actions gets no value but the masked key.
Checked by: tests/console/test_rows.py
"""

from http import HTTPStatus
from typing import Any, Final

import msgspec

from ropewalk.app.admin.repair_calls import send_repair
from ropewalk.app.admin.table_views import row_history
from ropewalk.app.console.row_edits import unmasked
from ropewalk.app.console.rows import RowView, is_admin, open_row
from ropewalk.app.errors import Refuse
from ropewalk.app.execution.repairs import Repair, row_changed
from ropewalk.app.limits import ROW_BYTES_MAX
from ropewalk.console.actions import Act, Doing, Fields, confirmation, perform, refused
from ropewalk.console.layout import Shown
from ropewalk.console.machine import NOT_SIGNED_IN
from ropewalk.console.markup import Child, el, link
from ropewalk.console.masking import HIDDEN, masked_text
from ropewalk.console.pages.request import Asked, Desk
from ropewalk.errors import OutcomeUnknown, Rejected
from ropewalk.http.problems import Problem, not_found

_KINDS: Final = {
    "edit": ("Save", "edited", f"A value that you leave as it is shown, such as {HIDDEN}, stays as it is stored."),
    "delete": ("Delete", "deleted", "Rows that refer to it with a cascade are deleted too."),
    "revert": ("Revert", "reverted", "The earlier values become a new version."),
}
"""Each repair's button, past participle and explanation."""

_EDITOR_LINES_MAX: Final = 24


async def show(desk: Desk, asked: Asked) -> Shown:
    """Return the form of a repair."""
    form = await _opened(desk, asked)
    if asked.get("etag") != form.view.history.etag:
        raise Problem(HTTPStatus.CONFLICT, row_changed().code, row_changed().detail)
    return await form.page()


async def do(desk: Desk, asked: Asked, sent: Fields) -> str | Shown:
    """Perform a repair, and return the URL of the row's page. If it is refused, return the form with the cause."""
    form = await _opened(desk, asked, sent)
    address = await perform(desk, asked, sent, f"{form.kind}-row", form.act, form.fields)
    return address if form.refusal is None else await form.page()


async def _opened(desk: Desk, asked: Asked, sent: Fields | None = None) -> "_RepairForm":
    if (visitor := asked.entered.visitor) is None:
        raise refused(NOT_SIGNED_IN)
    if not is_admin(asked):
        raise Problem(HTTPStatus.FORBIDDEN, "may_not", "Only an admin may repair rows.")
    if len(asked.path) != 4 or asked.path[3] not in _KINDS:
        raise not_found("There is no such repair.")
    if asked.path[3] == "revert" and not asked.get("version"):
        raise asked.invalid("version")
    return _RepairForm(await open_row(desk, asked), asked, sent or {}, asked.entered.by or visitor.name)


class _RepairForm:
    """One repair of a row, with the fields that were `sent` for it."""

    def __init__(self, view: RowView, asked: Asked, sent: Fields, who: str) -> None:
        self.view, self.kind, self._sent, self._who = view, asked.path[3], sent, who
        self._etag = asked.get("etag")
        self._version = asked.number("version") if self.kind == "revert" else None
        self.refusal: Refuse | None = None
        self.fields = {"title": view.title}
        button, _, explanation = _KINDS[self.kind]
        undoing = "" if view.history.keep_ns else " This table keeps no history, so this can't be undone."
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
            inputs.append(el("p", masked_text(refusal.detail or refusal.code), class_="told failed", role="alert"))
        if self.kind == "edit":
            text = self._sent.get("row") or msgspec.json.format(msgspec.json.encode(view.shown(view.latest))).decode()
            lines = min(text.count("\n") + 2, _EDITOR_LINES_MAX)
            inputs.append(el("label", "Row, as JSON", for_="row"))
            inputs.append(el("textarea", text, id="row", name="row", rows=lines, required=True, spellcheck="false"))
        elif self._version is not None:
            history = await row_history(view.node, view.definition.name, view.key, below=self._version + 1)
            if not history.versions or history.versions[0].number != self._version:
                raise not_found("This version is no longer kept.")
            inputs.append(view.changes(view.latest, history.versions[0]))
        to = link("repair", *view.path, self.kind, etag=self._etag, version=self._version)
        page = confirmation(self.act, self.fields, to=to, who=self._who, inputs=inputs, why=self._sent.get("why", ""))
        return msgspec.structs.replace(page, place="tables", status=200 if refusal is None else refusal.status)

    async def _run(self, doing: Doing) -> str:
        view = self.view
        try:
            row = self._edited(is_repeat=doing.is_repeat) if self.kind == "edit" else None
            repair = Repair(view.definition.name, view.key, self._etag, doing.who, doing.why, row, self._version)
            await send_repair(view.node, repair, request_id=doing.terms.request_id, caller=doing.terms.caller)
        except Refuse as refusal:
            # A validator's message may quote the row, and viewers read the list of actions.
            self.refusal = refusal
            raise Rejected(f"The repair of {view.title} was refused: {refusal.code}.") from refusal
        return f"{view.title} was {_KINDS[self.kind][1]}."

    def _edited(self, *, is_repeat: bool) -> str:
        view = self.view
        if view.history.etag != self._etag or not view.latest.row:
            raise OutcomeUnknown("This form was sent before.") if is_repeat else row_changed()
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
