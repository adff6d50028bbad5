"""The results of `once_in`. They are stored as a journal stores those of steps, so deploys treat both alike.

Checked by: tests/app/node/once_in/test_runs.py
"""

import inspect
from functools import lru_cache, partial
from types import SimpleNamespace
from typing import Any, get_type_hints

from ropewalk.app.callables.calls.results import ResultCodec
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.rows.arguments.codecs import INVALID, Codec, reason_of
from ropewalk.app.database.rows.models.forms import same
from ropewalk.app.errors import AppUsageError, line_of
from ropewalk.coordination.jobs.value_sizes import size_problem
from ropewalk.core.signatures import return_annotation


class RecordedFunction:
    """A call, and the codec of its return annotation. All mistakes raise AppUsageError."""

    def __init__(self, call: partial[Any], code: Registry) -> None:
        self.call, function = call, inspect.unwrap(call.func)
        # Only this annotation: a parameter's type, such as a session, may be imported only for type checkers.
        returns = {"return": return_annotation(function)}
        try:
            names = getattr(function, "__globals__", {})
            hints = get_type_hints(SimpleNamespace(__annotations__=returns), names, include_extras=True)
            self._results = _codec_of(hints["return"], code)
        except (NameError, TypeError) as error:
            raise self._unstorable(str(error)) from error

    def encode(self, result: object) -> bytes:
        """Return a result's stored form: its JSON, a zero byte, and its stamp."""
        results = self._results
        try:
            json = results.encode_whole(result)
        except INVALID as error:
            raise self._unstorable(reason_of(error)) from error
        if problem := size_problem("The result for `once_in`", len(json)):
            raise AppUsageError(problem, where=line_of(self.call.func))
        if results.codec.type is Any and not same(results.decode_whole(json), result):
            raise self._unstorable("it can't be restored with its types")
        stamped = results.stamped(json, result, is_step=True)
        return b"%b\0%b" % (stamped.value, stamped.stamp)

    def decode(self, stored: bytes) -> object:
        """Return the value of a result that this or earlier code has stored."""
        try:
            json, _, stamp = stored.partition(b"\0")
            return self._results.read_recorded(json, stamp)[0]
        except INVALID as error:
            mistake = f"The result that `once_in` has recorded doesn't fit the return annotation: {reason_of(error)}."
            raise AppUsageError(f"{mistake} Deploy code that reads it.", where=line_of(self.call.func)) from error

    def _unstorable(self, reason: str) -> AppUsageError:
        mistake = f"`once_in` can't store this function's result: {reason}. Return plain data, such as a row's id."
        return AppUsageError(mistake, where=line_of(self.call.func))


@lru_cache(4_096)
def _codec_of(type_: Any, code: Registry) -> ResultCodec:
    return ResultCodec(Codec(type_), code)
