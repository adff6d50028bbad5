"""The permissions of the console's pages under access control.

Every page needs `monitor`, since its menu shows the cluster's state. A page that shows a service's data also needs
the permission of the API route with that data, and `operate` if no route has it.

Checked by: tests/access/test_console.py
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final
from urllib.parse import parse_qsl, unquote, urlsplit

from ropewalk.console.discovery import together
from ropewalk.console.markup import ROOT
from ropewalk.core.callers import Caller, Permission
from ropewalk.http.application import all_operations_of
from ropewalk.http.authorization import check_permission, permission_of
from ropewalk.runtime.node.node import Node

PAGE_NEEDS: Final[Mapping[str, Permission]] = {
    "": "read",
    "services": "monitor",
    "nodes": "monitor",
    "sagas": "read",
    "locks": "read",
    "events": "read",
    "traces": "read",
    "systems": "read",
    "actions": "read",
    "find": "read",
    "tables": "operate",
    "timers": "operate",
    "jobs": "operate",
    "errors": "operate",
    "act": "operate",
    "users": "admin",
    "repair": "admin",
}
"""The permission that each page's route states."""

_LISTS: Final = ("sagas", "workflows", "locks")


class Permissions:
    """The permissions of the console's pages for one process's services. Without a caller, all is allowed."""

    def __init__(self, nodes: Mapping[str, Node]) -> None:
        self._first = next(iter(nodes), "")
        self._of_lists: dict[str, set[Permission]] = {each: set() for each in _LISTS}
        self._of_data: dict[str, set[Permission]] = {}
        for name, node in nodes.items():
            if node.guard is None:
                continue
            operations = [each for each in all_operations_of(node.service) if each.method == "GET"]
            routes: dict[str, Permission] = {each.path: permission_of(each) or "admin" for each in operations}
            for place, needs in self._of_lists.items():
                needs.add(routes.get(f"/{place}", "read"))
            # A service that serves no events has data that even operators read only by its own routes.
            events = routes.get("/events", "admin")
            for part in together({name: node}):
                self._of_data[part] = {events} if part == name else {events, "operate"}

    def check(self, caller: Caller | None, place: str, path: Sequence[str], query: Mapping[str, str]) -> None:
        """Raise Problem (401 or 403) unless the caller may see a page."""
        for permission in () if caller is None else sorted(self._of_page(place, path, query)):
            check_permission(caller, permission)

    def may_open(self, caller: Caller | None, place: str) -> bool:
        """Return True if the caller may see the first page of a place, or list the `workflows`."""
        return _has_all(caller, self._of_page(place, (), {}))

    def may_follow(self, caller: Caller | None, address: str) -> bool:
        """Return True if the caller may see the page at one of the console's own links."""
        url = urlsplit(address)
        place, *path = map(unquote, url.path.removeprefix(ROOT).strip("/").split("/"))
        return _has_all(caller, self._of_page(place, path, dict(parse_qsl(url.query))))

    def may_see_data(self, caller: Caller | None, service: str) -> bool:
        """Return True if the caller may see a service's events and its panel."""
        return _has_all(caller, {"read", *self._of_data.get(service, ())})

    def _of_page(self, place: str, path: Sequence[str], query: Mapping[str, str]) -> set[Permission]:
        needs: set[Permission] = {"monitor", PAGE_NEEDS.get(place, "read"), *self._of_lists.get(place, ())}
        if place in ("events", "systems"):
            needs.update(self._of_data.get(path[0] if path else query.get("service") or self._first, ()))
        if place in ("events", "sagas") and path:
            # These pages show raw commands: an event's cause, and a saga's inputs.
            needs.add("operate")
        return needs


def _has_all(caller: Caller | None, permissions: Iterable[Permission]) -> bool:
    return caller is None or all(map(caller.may, permissions))
