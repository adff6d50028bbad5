"""Shared parts of the saga and workflow routes: both are started by id and managed by operators.

    POST /sagas/t1/retry        {"who": "ada", "why": "…"}
    POST /workflows/o1/pause    {"who": "ada"}

Checked by: tests/coordination/sagas/test_routes.py, tests/coordination/workflows/test_routes.py
"""

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final, TypeVar, Union, cast

import msgspec

from ropewalk.core.callers import ROLES_WITH, Permission
from ropewalk.http.endpoints import CallOptions, Endpoint
from ropewalk.http.json_bodies import strict
from ropewalk.http.operator_actions import record_action
from ropewalk.http.problems import Problem
from ropewalk.http.router import Router
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.operations import WRITE_PARAMETERS, Operation, check_needs
from ropewalk.runtime.service.service import Service

A = TypeVar("A")

ID: Final = {"id": "Its id."}
"""The description of the `id` path parameter, for the API documentation."""

_RESULTS: Final = {
    "pause": "was paused",
    "resume": "was resumed",
    "retry": "was retried",
    "cancel": "was cancelled",
    "abandon": "was abandoned",
    "compensate": "is being undone",
}


class ById(msgspec.Struct, frozen=True):
    """The id of a saga or workflow run."""

    id: str


class Doing(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An operator's action on a saga or workflow run: its id, who acts, and why."""

    id: str
    who: str
    why: str = ""


def check_id(id_: str) -> None:
    """Raise Problem for the ids `.` and `..`, which can't appear in a URL. In-process callers may use them."""
    if id_ in (".", ".."):
        detail = f"Invalid id {id_!r}. In a URL it names a folder. Use another one."
        raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "bad_id", detail)


def admin_router(meanings: Mapping[str, str] | None = None, *, group: str = "") -> Router:
    """Return a router for sagas or workflows, whose reads take no call options and whose writes take no priority."""
    return Router(
        meanings={**ID, **(meanings or {})},
        group=group,
        read_terms=(),
        write_terms=WRITE_PARAMETERS,
        read_needs="read",
        write_needs="write",
    )


def restricted(
    operations: Iterable[Operation], services: Sequence[Service], needs: Permission | None
) -> list[Operation]:
    """Return the operations with the permission `needs` in place of `write`, and of `read` if it is stricter.

    Without `needs`, a service that closes all its commands to clients closes these routes too: they would lead around
    its permission. Raises Rejected if `needs` is not a permission.
    """
    if needs is None:
        stated = [each.needs for each in services if isinstance(each.needs, str) and _excludes_clients(each.needs)]
        needs = stated[0] if stated else "write"
    check_needs(needs)
    replaced = ("write", "read") if _excludes_clients(needs) else ("write",)
    return [msgspec.structs.replace(each, needs=needs) if each.needs in replaced else each for each in operations]


def _excludes_clients(needs: Permission) -> bool:
    return needs != "public" and "client" not in ROLES_WITH[needs]


def operated[A](path: str, summary: str, act: Callable[..., Awaitable[A]], answer: type[A]) -> Endpoint[Doing, A]:
    """Return the endpoint `/KINDs/{id}/VERB` for an operator's action on a saga or run. `act` performs it."""
    _, kinds, _, verb = path.split("/")

    async def give(node: ServiceHandle, given: Doing, terms: CallOptions) -> A:
        result = await act(node, given.id, who=given.who, why=given.why, caller=terms)
        await record_operation(node, terms, given, kinds.removesuffix("s"), verb)
        return result

    return admin_router().endpoint(path, summary, answer=answer, handler=give, method="POST", needs="operate")


async def record_operation(node: ServiceHandle, terms: CallOptions, given: Doing, kind: str, verb: str) -> None:
    """Record an operator's action on a `kind` of work, "saga" or "workflow", for the console."""
    result = f"{kind.capitalize()} {given.id} {_RESULTS[verb]}."
    what = verb if kind == "saga" else f"{verb}-{kind}"
    await record_action(node, terms, what, given.id, result, who=given.who, why=given.why)


def read_input(name: str, kind: object, given: object) -> object:
    """Validate an input and fill in its defaults, so that equivalent inputs compare equal.

    Raises Problem if it is invalid or has an unknown field. Decoding from the log is less strict, and would ignore
    that field.
    """
    try:
        msgspec.convert(given, cast(type, strict(kind)))
        return msgspec.convert(given, cast(type, kind))
    except msgspec.ValidationError as error:
        detail = f"Invalid input of {name}: {error}"
        raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "bad_input", detail) from error


def documented(new: type[msgspec.Struct], inputs: Mapping[str, Any], *, field: str, prefix: str) -> type:
    """Build the documented type of a start request: a union with one struct for each saga or workflow.

    `field` is the body's field that holds the name. Each struct is called `prefix` followed by that name.
    """
    kinds: list[type] = []
    for name, input_ in sorted(inputs.items()):
        called = f"{prefix}{re.sub(r'[^A-Za-z0-9]', '_', name)}"
        while any(each.__name__ == called for each in kinds):
            called += "_"
        kind = msgspec.defstruct(called, [("id", str), ("input", input_)], tag_field=field, tag=name)
        kind.__doc__ = f"{new.__doc__}"
        kinds.append(kind)
    return cast(type, Union[tuple(kinds)]) if kinds else new  # noqa: UP007
