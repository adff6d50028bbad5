"""The console's HTTP application: access checks, routing and content negotiation.

    GET  /console/sagas/t1            a page; with `Accept: application/json` its data
    POST /console/act/retry           an action, and then the page with its result
    GET  /console/live?of=…           what changes on a page, as server-sent events

Checked by: tests/console/test_pages.py, test_access.py, test_live.py
"""

import asyncio
import logging
import math
import os
import re
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import cache, partial
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, quote, unquote

import msgspec
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from ropewalk.console import actions as acting
from ropewalk.console import login
from ropewalk.console.access import LINK_PARAMETER, Access, Entered
from ropewalk.console.backup import export_console
from ropewalk.console.discovery import Sources
from ropewalk.console.formatting import hours
from ropewalk.console.layout import PLACES, POLICY, Around, Section, Shown, framed, heading, menu
from ropewalk.console.limits import FORM_BYTES_MAX, QUERY_CHARS_MAX, REPAIR_FORM_BYTES_MAX, WHY_CHARS_MAX
from ropewalk.console.live_updates import Rendered, Streams
from ropewalk.console.machine import NOT_SIGNED_IN
from ropewalk.console.markup import ROOT, el, joined, link, with_code, with_prefix
from ropewalk.console.masking import masked_text, without_cards
from ropewalk.console.messages import (
    Action,
    BeginAs,
    End,
    GetAction,
)
from ropewalk.console.monitor import Monitor
from ropewalk.console.pages import (
    actions,
    events,
    jobs,
    locks,
    nodes,
    overview,
    sagas,
    search,
    services,
    systems,
    traces,
    users,
)
from ropewalk.console.pages.extension import extensions_of
from ropewalk.console.pages.request import Asked, Desk, Page
from ropewalk.console.permissions import PAGE_NEEDS
from ropewalk.console.service import open_own
from ropewalk.console.tracing import SPANS, Traces
from ropewalk.core.callers import Permission
from ropewalk.core.codec import checksum
from ropewalk.core.machine import NO_ID
from ropewalk.errors import RopewalkError
from ropewalk.host.tasks import background_tasks
from ropewalk.http.application import guard_of
from ropewalk.http.authorization import verified_caller
from ropewalk.http.problems import Problem, bad_request, not_found, problem_response
from ropewalk.http.public_urls import MOUNTED, public_url_of
from ropewalk.http.requests import body_of, has_media_type, header, is_closing, json_response
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.operations import JSON, Operation
from ropewalk.storage.ports.engine import Engine

LOG = logging.getLogger("ropewalk")

CONSOLE_VARIABLE: Final = "ROPEWALK_CONSOLE"


async def _without_app(_: Desk, asked: Asked) -> Shown:
    """Stand in for a page that an app would register."""
    if asked.path or asked.query:
        raise not_found("No app runs here.")
    return Shown("Apps", [], [Section("head", heading("Apps", lead="No app runs here."), "whole")], "-")


PAGES: Final[Mapping[str, Page]] = {
    "": overview.show,
    "errors": _without_app,
    "services": services.show,
    "tables": _without_app,
    "timers": _without_app,
    "jobs": jobs.show,
    "sagas": sagas.show,
    "locks": locks.show,
    "events": events.show,
    "traces": traces.show,
    "nodes": nodes.show,
    "systems": systems.show,
    "actions": actions.show,
    "users": users.show,
    "find": search.show,
    "act": acting.show,
    "repair": _without_app,
}

_FILES: Final = {"page.css": "text/css", "page.js": "text/javascript", "icon.svg": "image/svg+xml"}
_OPEN: Final = ("sign-in", "sign-out", "to", *_FILES)
_FOLDER: Final = Path(__file__).parent / "files"
_HTML: Final = "text/html; charset=utf-8"

_RECORD_S: Final = 5.0
"""How long the response to an action through the API waits for the console's log."""

_MOUNTED_STREAM_S: Final = 3.0
"""How long a live stream lasts in another program's server, which can't stop meanwhile. Browsers reconnect."""


_HEADERS: Final = {
    "content-security-policy": POLICY,
    "x-content-type-options": "nosniff",
    "referrer-policy": "same-origin",
    "cache-control": "no-store",
}


class Console:
    """The console of one node, created by `console_on`."""

    def __init__(self, desk: Desk, access: Access) -> None:
        self._desk = desk
        self._access = access
        self._name = ", ".join(desk.sources.nodes)
        extensions = extensions_of(desk)
        added = {place: page for each in extensions for place, page in each.pages.items()}
        self._pages = {place: added.get(place, page) for place, page in PAGES.items()}
        self._forms = {place: form for each in extensions for place, form in each.forms.items() if place in PAGES}
        self._streams = Streams(self._rendered, access.visitor)

    def operations(self) -> Sequence[Operation]:
        """Return the console's HTTP routes, to be served alongside those of the services."""

        def at(method: str, path: str, needs: Permission) -> Operation:
            return Operation(
                method=method,
                path=path,
                summary="The console",
                handler=self._answer,
                group="operation",
                checks_origin=True,
                needs=needs,
                credential=self._access.user,
                refusal_page=self._refusal_page,
            )

        live = msgspec.structs.replace(
            at("GET", link("live"), "monitor"), handler=self._live, waits=True, group="", checks_origin=False
        )
        needs: dict[str, Permission] = {ROOT: PAGE_NEEDS[""]}
        peers = []
        if self._access.guard is not None:
            places: dict[str, Permission] = {**dict.fromkeys(_OPEN, "public"), **PAGE_NEEDS}
            for place, permission in places.items():
                needs[f"{ROOT}/{place}"] = permission
                if place:
                    needs[f"{ROOT}/{place}/{{rest:path}}"] = permission
            spans = at("GET", f"{ROOT}/{SPANS}/{{trace}}", "peer")
            peers.append(msgspec.structs.replace(spans, handler=self._spans))
        needs[f"{ROOT}/{{rest:path}}"] = "monitor"
        return [live, *peers, *(at(method, *each) for method in ("GET", "POST") for each in needs.items())]

    async def _answer(self, _: object, request: Request) -> Response:
        return _prefixed(await self._response(request), request)

    async def _spans(self, _: object, request: Request) -> Response:
        return json_response(await self._desk.traces.find(request.path_params["trace"], only_here=True))

    async def _response(self, request: Request) -> Response:
        entered: Entered | None = None
        if cookie := self._access.cookie_of_link(request):
            # The key leaves the address bar, so that nobody passes it on with a page's address.
            query = request.url.remove_query_params(LINK_PARAMETER).query
            return _redirect(own_page(f"{path_of(request)}?{query}".removesuffix("?")), cookie=cookie)
        try:
            entered = await self._access.enter(request)
            place, *path = parts_of(path_of(request)) or [""]
            asked = Asked(path, fields_of(query_of(request)), entered)
            if place in PAGES:
                # The route was chosen by the decoded path, and the page by the raw one.
                self._desk.permissions.check(entered.caller, place, path, asked.query)
            if request.method == "POST":
                return await self._changed(place, asked, request)
            return await self._page(place, asked, request)
        except RopewalkError as error:
            has_to_sign_in = isinstance(error, Problem) and error.name == "not_signed_in"
            if has_to_sign_in and entered is None and comes_by_link(request):
                return _again(request)
            if wants_json(request):
                return problem_response(error)
            return await self._failed(error, entered)

    async def _page(self, place: str, asked: Asked, request: Request) -> Response:
        """Handle a GET request: return a page as HTML, or its data as JSON."""
        if place in _FILES and not asked.path:
            return _file(place)
        if place == "to":
            return _redirect(own_page(asked.get("page")))
        if asked.entered.visitor is None and comes_by_link(request) and not wants_json(request):
            return _again(request)
        if place == "sign-in":
            return await self._shown(login.sign_in_page(asked), asked, is_plain=not asked.entered.may_look)
        page = self._pages.get(place)
        if page is None:
            raise not_found(f"The console has no page {path_of(request)}.")
        shown = await page(self._desk, asked)
        if wants_json(request):
            given = shown.data() if callable(shown.data) else shown.data
            data = without_cards(msgspec.to_builtins(given, str_keys=True))
            return json_response(data, status=HTTPStatus(shown.status))
        if shown.leads_to:
            return _redirect(shown.leads_to)
        return await self._shown(shown, asked)

    async def _changed(self, place: str, asked: Asked, request: Request) -> Response:
        """Handle a form submission."""
        form = await form_of(request, REPAIR_FORM_BYTES_MAX if place == "repair" else FORM_BYTES_MAX)
        match place, asked.path:
            case _ if place in self._forms:
                result = await self._forms[place](self._desk, asked, form)
                if isinstance(result, Shown):
                    return await self._shown(result, asked)
                return _redirect(result) if isinstance(result, str) else result
            case "act", _:
                result = await acting.do(self._desk, asked, form)
                return await self._shown(result, asked) if isinstance(result, Shown) else _redirect(result)
            case "sign-in", _:
                token = await login.sign_in(self._desk, asked)
                return _redirect(ROOT, cookie=self._access.cookie_for(request, token))
            case "sign-out", []:
                await login.sign_out(self._desk, asked)
                return _redirect(ROOT, cookie=self._access.cookie_for(request, ""))
            case "users", [] | ["remove"]:
                try:
                    return await self._change_user(asked, form, request)
                except Problem as problem:
                    if wants_json(request) or problem.status not in (HTTPStatus.BAD_REQUEST, HTTPStatus.CONFLICT):
                        raise
                    sent = {} if asked.path else form
                    return await self._shown(await users.show_refused(self._desk, asked, sent, problem), asked)
        raise not_found(f"Nothing can be sent to {path_of(request)}.")

    async def _change_user(self, asked: Asked, form: Mapping[str, str], request: Request) -> Response:
        if asked.path:
            await login.remove(self._desk, asked, form.get("name", ""))
            return json_response({}) if wants_json(request) else _redirect(link("users"))
        invited = await login.invite(self._desk, asked, form)
        address = f"{public_url_of(request.scope)}{link('sign-in', invited.token)}"
        if wants_json(request):
            return json_response({"name": invited.name, "role": invited.role, "link": address})
        return await self._shown(login.page_with(invited, address), asked)

    def _refusal_page(self, request: Request, error: RopewalkError) -> Response | None:
        """Return the page for a browser that access control refuses, or None for other clients."""
        if "text/html" not in (header(request, b"accept") or "") or wants_json(request):
            return None
        around = Around("", None)
        if isinstance(error, Problem) and error.name == "not_signed_in":
            if comes_by_link(request):
                return _prefixed(_again(request), request)
            error = Problem(error.status, error.name, NOT_SIGNED_IN.detail, headers=error.headers)
        elif (caller := verified_caller(request)) is not None:
            closed = frozenset(each for each, _ in PLACES if not self._desk.permissions.may_open(caller, each))
            closed |= self._desk.sources.unused_places()
            around = Around("", self._access.entered_as(caller, request).visitor, unused=closed)
        return _prefixed(_error_page(error, around), request)

    async def _failed(self, error: RopewalkError, entered: Entered | None) -> Response:
        """Return a short error page with a link back to the overview."""
        if entered is None or not entered.may_look:
            return _error_page(error, Around("", None))
        return _error_page(error, await self._around(Asked([], {}, entered)))

    async def _shown(self, shown: Shown, asked: Asked, *, is_plain: bool = False) -> Response:
        around = Around("", None) if is_plain else await self._around(asked)
        response = Response(framed(shown, around), shown.status, media_type=_HTML)
        response.headers.update(_HEADERS)
        return response

    async def _around(self, asked: Asked) -> Around:
        caller, permissions = asked.entered.caller, self._desk.permissions
        facts = await self._desk.facts(caller)
        badges: dict[str, tuple[int, str]] = {}
        for rule, found in facts.needs.items():
            count, told = badges.get(rule.place, (0, ""))
            badges[rule.place] = count + len(found), f"{told}, {rule.name}" if told else rule.name
        panels = [
            name
            for name, node in self._desk.sources.services.items()
            if node.service.panel is not None and permissions.may_see_data(caller, name)
        ]
        message, has_failed = "", False
        done = asked.get("done") if permissions.may_open(caller, "actions") else ""
        if done and (action := await self._desk.read_own(GetAction(done), Action | None)):
            message, has_failed = action.result or "It is being done.", action.has_failed
        return Around(
            self._name,
            asked.entered.visitor,
            {name: name.capitalize() for name in panels},
            badges,
            message,
            has_failed,
            hours(facts.picture.time_ns),
            self._desk.sources.unused_places(has_events=any(node.has_events for node in facts.picture.nodes))
            | {
                each
                for each, _ in PLACES
                if self._pages[each] is _without_app or not permissions.may_open(caller, each)
            },
            next((f"{each.problem} {each.reason} {each.action}" for each in self._desk.cluster.hold.findings()), ""),
        )

    async def _live(self, _: object, request: Request) -> Response:
        entered = await self._access.enter(request)
        of = own_page(fields_of(query_of(request)).get("of", ""))
        now_s = asyncio.get_running_loop().time
        ends_s = now_s() + (_MOUNTED_STREAM_S if MOUNTED in request.scope else math.inf)
        stream = self._streams.follow(
            of,
            entered,
            is_over=lambda: is_closing(request) or now_s() >= ends_s,
            prefix=public_url_of(request.scope).prefix,
        )
        if MOUNTED in request.scope:
            stream = _reconnecting_soon(stream)
        return StreamingResponse(stream, headers={"cache-control": "no-store"}, media_type="text/event-stream")

    async def _rendered(self, address: str, entered: Entered) -> Rendered:
        """Render the sections of a page that live updates can replace."""
        path, _, query = address.partition("?")
        place, *rest = parts_of(path) or [""]
        if place not in PAGES:
            raise not_found("There is no such page.")
        asked = Asked(rest, fields_of(query), Entered(entered.visitor, caller=entered.caller))
        self._desk.permissions.check(entered.caller, place, rest, asked.query)
        shown = await self._pages[place](self._desk, asked)
        return Rendered(shown.title, menu(shown.place, await self._around(asked)), shown.sections)


def has_console() -> bool:
    """Return whether nodes serve the console, which ROPEWALK_CONSOLE=off disables."""
    return os.environ.get(CONSOLE_VARIABLE, "").lower() != "off"


@asynccontextmanager
async def console_on(nodes: Mapping[str, Node], engine: Engine) -> AsyncIterator[Console]:
    """Run the console for this process's services for the duration of the block."""
    first = next(iter(nodes.values()))
    folder: Path | None = getattr(engine, "folder", None)
    guard = guard_of(nodes)
    worker = first.cluster.worker
    async with open_own(engine, worker) as own:
        for node in nodes.values():
            node.record_action = None if own is None else partial(_record_action, own)
        watch = Monitor(first.cluster, folder=folder, own=own)
        desk = Desk(Sources(nodes), watch, Traces(first.cluster, access=first.access), own)
        tasks = [task for extension in extensions_of(desk) for task in extension.start(desk)]
        is_open = os.environ.get(CONSOLE_VARIABLE, "").lower() == "open"
        access = Access(own, cookie=f"ropewalk-{'-'.join(nodes)}", guard=guard, is_open=is_open)
        async with background_tasks(watch.run(*tasks)), AsyncExitStack() as stack:
            if own is not None:
                first.cluster.export_console = partial(export_console, own)
                stack.callback(setattr, first.cluster, "export_console", None)
            if guard is not None:
                guard.sources.append(access.reader)
                stack.callback(guard.sources.remove, access.reader)
            yield Console(desk, access)


async def _record_action(
    own: Node, who: str, what: str, subject: str, result: str, why: str = "", request_id: bytes = NO_ID
) -> None:
    """Add an action that was done outside the console to its audit log, once for each request id."""
    subject, result, why = (masked_text(each)[:WHY_CHARS_MAX] for each in (subject, result, why.strip()))
    request = os.urandom(16) if request_id == NO_ID else request_id
    key = checksum(request + msgspec.json.encode([who, what, subject])).hex()
    try:
        begin = BeginAs(key, "", what, subject, why or "Requested through the API.", by=who)
        await own.call(begin, deadline_s=_RECORD_S)
        await own.call(End(key, result), deadline_s=_RECORD_S)
    except RopewalkError as error:
        LOG.warning("The console's audit log may lack the %s of %s. %s", what, subject, error)


async def _reconnecting_soon(stream: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Pass on a stream of events, and ask the browser to reconnect before the page would count as silent."""
    yield b"retry: 250\n\n"
    async for chunk in stream:
        yield chunk


def _error_page(error: RopewalkError, around: Around) -> Response:
    known = problem_response(error)
    title = {401: "Sign in", 404: "Not here", 410: "This link is no longer valid"}.get(
        known.status_code, HTTPStatus(known.status_code).phrase
    )
    if isinstance(error, Problem) and error.name == "may_not":
        title = "Your role does not allow this"
    body = joined([heading(title, lead=with_code(str(error))), el("p", el("a", "Back to the overview", href=ROOT))])
    shown = Shown(title, {}, [Section("error", body, "whole")], "-", known.status_code, is_live=False)
    passed = {name: value for name, value in known.headers.items() if not name.startswith("content-")}
    return Response(framed(shown, around), shown.status, {**passed, **_HEADERS}, _HTML)


def _prefixed(response: Response, request: Request) -> Response:
    """Put the public URL's path prefix before the links of a response."""
    prefix = public_url_of(request.scope).prefix
    if prefix and response.headers.get("location", "").startswith(ROOT):
        response.headers["location"] = prefix + response.headers["location"]
    if prefix and response.media_type == _HTML:
        response.body = with_prefix(str(response.body, "utf-8"), prefix).encode()
        response.headers["content-length"] = str(len(response.body))
    return response


def _redirect(address: str, *, cookie: str = "") -> Response:
    headers = {"location": address, "cache-control": "no-store", **({"set-cookie": cookie} if cookie else {})}
    return Response(status_code=HTTPStatus.SEE_OTHER, headers=headers)


@cache
def _content(name: str) -> bytes:
    return (_FOLDER / name).read_bytes()


def _file(name: str) -> Response:
    headers = {"cache-control": "no-cache", "x-content-type-options": "nosniff"}
    return Response(_content(name), headers=headers, media_type=_FILES[name])


def _again(request: Request) -> Response:
    """Return a page that makes the browser request the same URL again.

    Browsers omit the session cookie when they follow a link from another site. The second request is same-site, so it
    has the cookie.
    """
    to = link("to", page=address_of(request))
    refresh = el("meta", http_equiv="refresh", content=f"0;url={public_url_of(request.scope).prefix}{to}")
    page = el("html", el("head", refresh, el("title", "Ropewalk")), el("body", el("a", "Go on", href=to)), lang="en")
    return Response(f"<!doctype html>{page}", headers=_HEADERS, media_type=_HTML)


# Parsing of the paths, queries and forms that browsers send to the console, with size limits.

_FIELDS_MAX: Final = 20


def parts_of(path: str) -> list[str]:
    """Split a path below the console's root into decoded segments. `%2F` is a slash within a segment."""
    return [unquote(each) for each in path.removeprefix(ROOT).strip("/").split("/") if each]


def path_of(request: Request) -> str:
    """Return a request's raw path, still percent-encoded."""
    return (
        (request.scope.get("raw_path") or quote(request.scope["path"]).encode()).decode("latin-1").partition("?")[0]
    )


def query_of(request: Request) -> str:
    """Return a request's raw query string."""
    return str(request.scope["query_string"], "latin-1")


def address_of(request: Request) -> str:
    """Return the path and the query of a request."""
    query = query_of(request)
    return f"{path_of(request)}?{query}" if query else path_of(request)


def fields_of(text: str, *, chars_max: int = QUERY_CHARS_MAX) -> dict[str, str]:
    """Parse a query string or form body. Raises Problem (400) if it is too long or has too many fields."""
    if len(text) > chars_max:
        raise bad_request(f"This is longer than {chars_max} characters.")
    try:
        return dict(parse_qsl(text, max_num_fields=_FIELDS_MAX))
    except ValueError as error:
        raise bad_request(f"This has more than {_FIELDS_MAX} fields.") from error


async def form_of(request: Request, bytes_max: int = FORM_BYTES_MAX) -> dict[str, str]:
    """Parse a request body, a form or a JSON object, into its fields."""
    body = await body_of(request, bytes_max=bytes_max)
    if not has_media_type(request, JSON):
        return fields_of(body.decode("utf-8", "replace"), chars_max=bytes_max)
    try:
        return msgspec.json.decode(body or b"{}", type=dict[str, str])
    except msgspec.DecodeError as error:
        raise bad_request(f"The body is not a JSON object of texts: {error}") from error


def wants_json(request: Request) -> bool:
    """Return True if the client wants JSON. Commands do, but a sign-in proxy adds Authorization for browsers too."""
    accepted = header(request, b"accept") or ""
    is_command = header(request, b"authorization") is not None or header(request, b"ropewalk-who") is not None
    return "text/html" not in accepted and (JSON in accepted or is_command)


def comes_by_link(request: Request) -> bool:
    """Return True for a cross-site GET, for which the browser omits the session cookie."""
    return request.method == "GET" and header(request, b"sec-fetch-site") == "cross-site"


def own_page(address: str) -> str:
    """Return `address` if it is a console page, else the console's root. This prevents open redirects."""
    return address if re.fullmatch(rf"{ROOT}(?:[/?][!-~]*)?", address) else ROOT
