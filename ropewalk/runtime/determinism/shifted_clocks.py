"""Shifted wall clocks for one thread, to test whether a function's result depends on the time.

    with shifted_clocks(SHIFT_S):
        date.today()            # ten years from now; other threads still get today

Log records of that thread are dropped meanwhile: they would have a wrong time, and make rotating files roll over.

Promise:    everything is as before when the block ends.
Not given:  clocks that C code reads, and references to clock functions outside the given `namespaces`.
Checked by: tests/runtime/determinism/test_purity.py
"""

import ctypes
import gc
import logging
import threading
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from datetime import date, datetime, timedelta
from types import BuiltinFunctionType
from typing import Any, Final

SHIFT_S: Final = ((3_693 * 24 + 13) * 60 + 31) * 60 + 17
"""A shift of just over ten years, chosen to change month, day, weekday, hour, minute and second."""


class _Shift(threading.local):
    seconds = 0


_SHIFT: Final = _Shift()
_LOCK: Final = threading.RLock()
_TIME: Final[dict[str, Any]] = dict(vars(time))
_DATETIME: Final[dict[str, Any]] = dict(vars(datetime))
_HANDLE: Final = logging.Logger.handle
_UUID_TIMES: Final = ("_last_timestamp", "_last_timestamp_v6", "_last_timestamp_v7")
"""The variables by which `uuid` keeps its times rising. After a shift, all later ids would lie in the future."""


@contextmanager
def shifted_clocks(shift_s: int, namespaces: Iterable[dict[str, Any]] = ()) -> Iterator[None]:
    """Shift the clocks of `time` and `datetime` for this thread, also where `namespaces` have imported them."""
    replacements = [*_REPLACEMENTS, *(each for namespace in namespaces for each in _aliases_in(namespace))]
    with _LOCK:
        originals = [(namespace, name, namespace[name]) for namespace, name, _ in replacements]
        originals += [(vars(uuid), name, vars(uuid)[name]) for name in _UUID_TIMES]
        before_s, _SHIFT.seconds = _SHIFT.seconds, shift_s
        try:
            _install(replacements)
            yield
        finally:
            _install(originals)
            _SHIFT.seconds = before_s


def make_today_shiftable() -> None:
    """Let later references to `date.today`, as in a `default_factory`, follow a shift. It reads the clock in C."""
    _install([(_attributes_of(date), "today", _OF_DATES["today"])])


def _aliases_in(namespace: dict[str, Any]) -> Iterator[tuple[dict[str, Any], str, object]]:
    """Yield replacements for names that `from time import time`, or `now = datetime.now`, has bound."""
    for name, value in list(namespace.items()):
        if type(value) is BuiltinFunctionType:
            owner, function = value.__self__, value.__name__
            if owner is time and function in _OF_TIME:
                yield namespace, name, _OF_TIME[function]
            elif owner in (date, datetime) and function in _OF_DATES:
                yield namespace, name, _OF_DATES[function].__get__(None, owner)


def _install(entries: Iterable[tuple[dict[str, Any], str, object]]) -> None:
    for namespace, name, value in entries:
        namespace[name] = value
    for cls in (date, datetime, logging.Logger):
        # The interpreter caches the attributes of classes.
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(cls))


def _attributes_of(cls: type) -> dict[str, Any]:
    """Return the writable dict behind `vars(cls)`: `setattr` refuses classes that are written in C."""
    attributes: dict[str, Any] = gc.get_referents(vars(cls))[0]
    return attributes


def _time() -> float:
    return float(_TIME["time"]() + _SHIFT.seconds)


def _of_seconds(name: str) -> Callable[..., Any]:
    return lambda seconds=None: _TIME[name](_time() if seconds is None else seconds)


def _shifted(name: str) -> classmethod[Any, ..., Any]:
    def read(cls: type, *arguments: Any, **named: Any) -> Any:
        moment = _DATETIME[name](cls, *arguments, **named)
        return moment + timedelta(seconds=_SHIFT.seconds) if _SHIFT.seconds else moment

    return classmethod(read)


def _today(cls: type[date]) -> date:
    return cls.fromtimestamp(_time())


def _handle(logger: logging.Logger, record: logging.LogRecord) -> None:
    if not _SHIFT.seconds:
        _HANDLE(logger, record)


_OF_TIME: Final[dict[str, Callable[..., Any]]] = {
    "time": _time,
    "time_ns": lambda: _TIME["time_ns"]() + _SHIFT.seconds * 10**9,
    **{name: _of_seconds(name) for name in ("localtime", "gmtime", "ctime")},
    "asctime": lambda moment=None: _TIME["asctime"](moment or _TIME["localtime"](_time())),
    "strftime": lambda form, moment=None: _TIME["strftime"](form, moment or _TIME["localtime"](_time())),
}
_OF_DATES: Final[dict[str, classmethod[Any, ..., Any]]] = {
    "now": _shifted("now"),
    "utcnow": _shifted("utcnow"),
    "today": classmethod(_today),
}
_REPLACEMENTS: Final[list[tuple[dict[str, Any], str, object]]] = [
    *((vars(time), name, function) for name, function in _OF_TIME.items()),
    *((_attributes_of(date if name == "today" else datetime), name, method) for name, method in _OF_DATES.items()),
    (_attributes_of(logging.Logger), "handle", _handle),
]
