"""Optional Numba compilation, with an on-disk cache of the machine code.

Without a supported Numba, or with `NUMBA_DISABLE_JIT=1`, the same functions run as plain Python on NumPy's scalars.
To mean the same both ways they name a row's fields by subscript, never mix signed and unsigned 64-bit integers, and
stay within the bounds of arrays.

Numba's own cache looks only at the file of the function that is called, and so goes on with old rules after a change
in another file. Here the name of a file of machine code is a checksum of everything that the code depends on: the
ledger's sources, the signature, the processor, the versions of Python, NumPy and Numba.

Files lie in `NUMBA_CACHE_DIR` if that is set, else in `__pycache__`, else in the user's cache folder. Where none can
be written, each process compiles.

Promise:    machine code is used only with the sources it was made from. A process that is killed, two at once or a
            damaged file cost time, and nothing else. Compiled and plain functions give the same results.
Checked by: tests/systems/payments/test_jit.py, tests/systems/payments/ledger/test_plain.py
"""

import inspect
import os
import pickle
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import numpy as np

from ropewalk.core import checksum
from ropewalk.extras import NUMBA_VERSIONS

LEDGER: Final = Path(__file__).with_name("ledger")
KEPT_MAX: Final = 8
"""Cache files retained per function, so that this many source versions can alternate without recompiling."""

DISABLE_JIT: Final = "NUMBA_DISABLE_JIT"
"""Numba's own environment variable for running plain Python."""

_CHECKSUM_BYTES: Final = len(checksum())
_functions: list[Any] = []


def is_disabled() -> bool:
    """Return True if `NUMBA_DISABLE_JIT` disables compilation."""
    with suppress(ValueError):
        return int(os.environ.get(DISABLE_JIT, "0")) != 0
    return False


def _import_numba() -> Any:
    """Return Numba, or None if it is disabled, missing or unsupported.

    Without the extra `fast` nothing bounds the version of a Numba that was installed for another purpose.
    """
    if is_disabled():
        return None
    try:
        import numba
    except ImportError:
        # Numba also raises this if NumPy is too new for it.
        return None
    release = tuple(int(number) for number in re.findall(r"\d+", numba.__version__)[:2])
    if not NUMBA_VERSIONS[0] <= release < NUMBA_VERSIONS[1]:
        return None
    # Its configuration file can disable it too.
    return None if getattr(numba.config, "DISABLE_JIT", False) else numba


_numba: Final = _import_numba()
USES_NUMBA: Final = _numba is not None


def compiled[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Decorate a function that is called from Python, so that Numba compiles it on its first call.

    It can't allocate arrays, because reference counting, which took most of the time, is turned off.
    """
    if not USES_NUMBA:
        # Hashes and 128-bit sums wrap around on purpose. Machine code does so silently, NumPy warns.
        return np.errstate(over="ignore")(function)
    made = _numba.njit(nogil=True, _nrt=False, no_cfunc_wrapper=True)(function)
    made._cache = _Kept(function)
    _functions.append(made)
    wrapper: Callable[P, R] = made
    return wrapper


def inlined[**P, R](function: Callable[P, R]) -> Callable[P, R]:
    """Mark a function for inlining into compiled callers. Called from Python, it stays plain Python."""
    if not USES_NUMBA:
        return function
    made = _numba.njit(_nrt=False, forceinline=True, no_cpython_wrapper=True, no_cfunc_wrapper=True)(function)
    _functions.append(made)
    # Numba takes an object for what this attribute says.
    vars(function)["_numba_type_"] = made._numba_type_
    return function


def compiled_share() -> float:
    """Return the fraction, from 0 to 1, of the decorated functions that this process has compiled."""
    return sum(bool(each.overloads) for each in _functions) / max(len(_functions), 1)


def is_kept(function: Callable[..., object]) -> bool:
    """Return True if a compiled function has cached machine code."""
    kept: _Kept | None = vars(function).get("_cache")
    return kept is not None and kept.has_any()


class _Kept:
    """A cache of one function's machine code, which replaces Numba's own."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._name = f"{function.__module__.rpartition('.')[2]}.{function.__qualname__}"
        self._files = sorted({*LEDGER.glob("*.py"), Path(inspect.getfile(function)), Path(__file__)})
        self._sources = _checksum_of(self._files)
        versions = f"{sys.version}, NumPy {np.__version__}, Numba {_numba.__version__}"
        self._prefix = f"{self._name}-{checksum(self._sources, versions.encode()).hex()}"

    def has_any(self) -> bool:
        """Return True if machine code for the current sources is cached."""
        return any(any(folder.glob(f"{self._prefix}-*")) for folder in _folders())

    def load_overload(self, signature: object, target_context: Any) -> Any:
        """Load the cached machine code for a signature, or return None."""
        target_context.refresh()
        name = self._file_name(signature, target_context.codegen())
        for folder in _folders():
            with suppress(OSError):
                content = (folder / name).read_bytes()
                if checksum(content[_CHECKSUM_BYTES:]) == content[:_CHECKSUM_BYTES]:
                    parts = pickle.loads(content[_CHECKSUM_BYTES:])
                    return _numba.core.compiler.CompileResult._rebuild(target_context, *parts)
        return None

    def save_overload(self, signature: object, made: Any) -> None:
        """Store machine code in the first writable cache folder."""
        if self._sources != _checksum_of(self._files):
            # The sources have changed since this process read them: nobody knows which ones it has compiled.
            return
        content = _numba.core.serialize.dumps(made._reduce())
        name = self._file_name(signature, made.codegen)
        for folder in _folders():
            try:
                folder.mkdir(parents=True, exist_ok=True)
                unfinished = folder / f"{name}.{os.getpid()}"
                unfinished.write_bytes(checksum(content) + content)
                unfinished.replace(folder / name)
            except OSError:
                continue
            self._remove_old(folder)
            return

    def _file_name(self, signature: object, codegen: Any) -> str:
        return f"{self._prefix}-{checksum(f'{codegen.magic_tuple()} {signature}'.encode()).hex()}"

    def _remove_old(self, folder: Path) -> None:
        """Delete all but this function's newest cache files, including leftovers of killed processes."""
        # Another process may remove them at the same time.
        with suppress(OSError):
            files = sorted(folder.glob(f"{self._name}-*"), key=lambda file: file.stat().st_mtime_ns)
            for file in files[:-KEPT_MAX]:
                file.unlink()


def _checksum_of(files: list[Path]) -> bytes:
    return checksum(*(checksum(file.read_bytes()) for file in files))


def _folders() -> Iterator[Path]:
    if chosen := getattr(_numba.config, "CACHE_DIR", ""):
        yield Path(chosen) / "ropewalk"
        return
    yield Path(__file__).parent / "__pycache__" / "compiled"
    yield Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")) / "ropewalk"
