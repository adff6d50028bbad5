"""Sentry's scopes for a user's functions, if the program has initialized Sentry's SDK.

Promise:    the user, tags and breadcrumbs that one attempt sets appear in no other attempt's events.
            An attempt starts without the user and the breadcrumbs of earlier commands.
            The user that a command or query sets appears only in its own events.
Checked by: tests/app/callables/test_exceptions.py
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any, Final, Protocol

from ropewalk.observability.containment import CONTAINED

SDK: Final = "sentry_sdk"
_USER_NOTE: Final = "_ropewalk_sentry_user"
"""The attribute of an exception with the user that its command or query had set."""

_CAUSES_MAX: Final = 8
_FUNCTION_TAG: Final = "ropewalk.function"
_RELEASE_TAG: Final = "ropewalk.release"
_NO_SCOPE: Final = nullcontext()


class NamedFunction(Protocol):
    """A function as its events name it."""

    @property
    def labels(self) -> tuple[str, str, str]:
        """Its kind, name and release."""
        ...


def attempt_scope(function: NamedFunction, id_: str, attempt: int) -> AbstractContextManager[None]:
    """Return the context for one attempt of a job or step, and for the report of its exception."""
    if SDK not in sys.modules:
        return _NO_SCOPE
    return _attempt_scope(function, id_, attempt)


def run_with_own_user[T](may_suspend: bool, work: Callable[..., T], *arguments: object) -> T:
    """Run a command or query, and take back the user that it sets. Its exception keeps that for `report_scope`."""
    sentry: Any = sys.modules.get(SDK)
    if not hasattr(sentry, "get_isolation_scope"):
        return work(*arguments)
    if may_suspend:
        # Other calls run meanwhile.
        with sentry.isolation_scope():
            return run_with_own_user(False, work, *arguments)
    # A fork for each call would cost as much as the call does. The SDK has no getter for the user.
    scope = sentry.get_isolation_scope()
    before = getattr(scope, "_user", None)
    try:
        return work(*arguments)
    except BaseException as error:
        vars(error).pop(_USER_NOTE, None)
        if (user := getattr(scope, "_user", None)) is not before:
            vars(error)[_USER_NOTE] = user
        raise
    finally:
        if getattr(scope, "_user", None) is not before:
            scope.set_user(before)


@contextmanager
def report_scope(function: NamedFunction | None, error: BaseException) -> Iterator[None]:
    """Name a function, and the user of the call that has raised an error, in the events of the block."""
    with ExitStack() as stack:
        with CONTAINED:
            if sentry := _active_sdk():
                scope = stack.enter_context(sentry.new_scope())
                if function is not None:
                    _label(scope, function)
                if user := _user_of(error):
                    scope.set_user(user)
        yield


def _user_of(error: BaseException) -> object:
    for _ in range(_CAUSES_MAX):
        if _USER_NOTE in vars(error) or error.__cause__ is None:
            break
        error = error.__cause__
    return vars(error).get(_USER_NOTE)


@contextmanager
def _attempt_scope(function: NamedFunction, id_: str, attempt: int) -> Iterator[None]:
    with ExitStack() as stack:
        with CONTAINED:
            if sentry := _active_sdk():
                scope = stack.enter_context(sentry.isolation_scope())
                # Commands and queries leave their breadcrumbs in the parent scope.
                scope.set_user(None)
                scope.clear_breadcrumbs()
                scope.set_new_propagation_context()
                scope.set_context("ropewalk", {"id": id_, "attempt": attempt})
                _label(scope, function)
        yield


def _active_sdk() -> Any:
    """Return the SDK's module, or None unless it is initialized. Version 1 has no isolation scopes."""
    sentry: Any = sys.modules.get(SDK)
    if hasattr(sentry, "isolation_scope") and sentry.is_initialized():
        return sentry
    return None


def _label(scope: Any, function: NamedFunction) -> None:
    kind, name, release = function.labels
    scope.set_tag("ropewalk.kind", kind)
    scope.set_tag(_FUNCTION_TAG, name)
    if release:
        scope.set_tag(_RELEASE_TAG, release)
    scope.add_event_processor(_with_defaults)


def _with_defaults(event: dict[str, Any], _hint: object) -> dict[str, Any]:
    """Give an event a transaction and a release, unless the program or the SDK has chosen them."""
    tags = event.get("tags", {})
    if _FUNCTION_TAG in tags:
        event.setdefault("transaction", tags[_FUNCTION_TAG])
    if _RELEASE_TAG in tags and not sys.modules[SDK].get_client().options.get("release"):
        event.setdefault("release", tags[_RELEASE_TAG])
    return event
