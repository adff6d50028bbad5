"""Compiles the hot modules with Cython: each that has C types in a `.pxd` beside its `.py`, or a twin `.pyx`.

    python -m tools.compile                                          build what has changed
    python -m tools.compile --annotate ropewalk/core/lsm/sstable.py  show the lines that still call Python
    python -m tools.compile --tests                                  list these modules' tests

`CC`, `CFLAGS`, `LDFLAGS` and `ARCHFLAGS` are honoured. Extensions are cached in `$XDG_CACHE_HOME/ropewalk/extensions`
under a digest of all their inputs, so clones and repeated installs share them. `ropewalk.extensions` loads them.

Checked by: tests/package/test_extensions.py
"""

import argparse
import fcntl
import hashlib
import os
import platform
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from ropewalk.extensions import FOLDER, MANIFEST, source_digest

ROOT: Final = Path(__file__).parents[1]

_CYTHON: Final = ("-m", "cython", "-3", "-I.", "--directive=annotation_typing=False")
"""Annotations are for mypy. As C types they would refuse subclasses, such as a StrEnum for `str`."""

_C_FLAGS: Final = ("-O2", "-DNDEBUG", "-fPIC", "-fwrapv", "-fno-strict-aliasing", "-ffp-contract=off")
"""A fused multiply-add would round differently than Python does."""

_LINUX_FLAGS: Final = ("-shared", "-s", "-fno-plt")
_MACOS_FLAGS: Final = ("-bundle", "-undefined", "dynamic_lookup", "-Wl,-x")
_UNUSED_MAX_S: Final = 30 * 86_400
_JOBS_MAX: Final = 4
"""Each compiler takes some hundred megabytes."""


class CompileFailed(Exception):
    """A tool is missing, or has refused a module."""


def build(target: Path) -> list[Path]:
    """Replace the contents of `target` with all extensions and their manifest, and return these files."""
    sources = read_sources()
    # Largest first, so that the jobs end together.
    modules = sorted(modules_of(sources), key=lambda path: -len(sources[path]))
    jobs = min(_JOBS_MAX, os.cpu_count() or 1)
    with TemporaryDirectory() as scratch, ThreadPoolExecutor(jobs) as pool:
        compiler = _Compiler(sources, Path(scratch))
        built = list(pool.map(compiler.extension, modules))
        target.mkdir(parents=True, exist_ok=True)
        for file in built:
            _replace(target / file.name, file.read_bytes())
    lines = [f"source {path} {source_digest(text)}\n" for path, text in sources.items()]
    lines += [f"module {module_name(path)} {file.name}\n" for path, file in zip(modules, built, strict=True)]
    _replace(target / MANIFEST, "".join(lines).encode())
    files = [target / MANIFEST, *(target / file.name for file in built)]
    for outdated in {*target.glob("*.so")} - {*files}:
        outdated.unlink(missing_ok=True)
    return files


def read_sources() -> dict[Path, bytes]:
    """Return each `.pxd` and `.pyx` and the `.py` beside it, by their paths from the root."""
    typed = [path for suffix in ("pxd", "pyx") for path in (ROOT / "ropewalk").rglob(f"[!.]*.{suffix}")]
    paths = sorted({*typed, *(path.with_suffix(".py") for path in typed)})
    return {path.relative_to(ROOT): path.read_bytes() for path in paths if path.exists()}


def modules_of(sources: dict[Path, bytes]) -> list[Path]:
    """Return the file to compile for each module: its twin if it has one."""
    return [
        twin if (twin := path.with_suffix(".pyx")) in sources else path for path in sources if path.suffix == ".py"
    ]


def module_name(path: Path) -> str:
    """Return the dotted name of a source file's module."""
    return ".".join(path.with_suffix("").parts)


def tests_of(sources: dict[Path, bytes]) -> list[str]:
    """Return the test files that these modules name under `Checked by:`."""
    notes = [text.decode().partition("\nChecked by:")[2].partition('"""')[0] for text in sources.values()]
    return sorted({file for note in notes for file in re.findall(r"tests/[\w/]+\.py", note)})


class _Compiler:
    """Cython and the C compiler. They read a copy of the sources, so an edit meanwhile can't spoil the cache."""

    def __init__(self, sources: dict[Path, bytes], scratch: Path) -> None:
        self._sources, self._scratch = sources, scratch
        self._command = _c_command()
        try:
            cython = metadata.version("cython")
        except metadata.PackageNotFoundError:
            raise CompileFailed("Cython is not installed. Run `make setup`.") from None
        system = (sys.version, FOLDER, platform.libc_ver(), os.environ.get("MACOSX_DEPLOYMENT_TARGET"))
        self._tools = (cython, _CYTHON, self._command, _run([*self._command, "--version"], scratch), system)
        self._cache = _open_cache() or scratch
        for path, text in sources.items():
            (scratch / path).parent.mkdir(parents=True, exist_ok=True)
            (scratch / path).write_bytes(text)
            for package in path.parents[:-1]:
                (scratch / package / "__init__.py").touch()

    def extension(self, path: Path) -> Path:
        """Return a module's extension in the cache, where it is built if it is missing."""
        inputs = [(str(each), self._sources[each]) for each in self._inputs(path)]
        key = hashlib.sha256(repr((self._tools, inputs)).encode()).hexdigest()[:20]
        cached = self._cache / f"{path.stem}-{key}.so"
        with cached.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not cached.exists():
                began_s, c_file, linked = time.monotonic(), str(path.with_suffix(".c")), path.with_suffix(".so")
                _run([sys.executable, *_CYTHON, str(path), "-o", c_file], self._scratch)
                _run([*self._command, f"-I{sysconfig.get_path('include')}", c_file, "-o", str(linked)], self._scratch)
                _replace(cached, (self._scratch / linked).read_bytes())
                sys.stderr.write(f"Compiled {path} in {time.monotonic() - began_s:.0f} s.\n")
            os.utime(cached)
        return cached

    def _inputs(self, path: Path) -> list[Path]:
        """Return a module's source, its `.pxd`, and each `.pxd` that these may cimport, directly or not."""
        inputs = [each for each in (path, path.with_suffix(".pxd")) if each in self._sources]
        for file in inputs:
            cimports = re.findall(r"^.*\bcimport(?:\s*\([^)]*|(?:.*\\\n)*.*)", self._sources[file].decode(), re.M)
            named = {f"{word}.pxd" for word in re.findall(r"\w+", " ".join(cimports))}
            inputs += [each for each in self._sources if each.name in named and each not in inputs]
        return inputs


def _c_command() -> list[str]:
    # Python's own compiler may exist only on the machine that built Python.
    own = (sysconfig.get_config_var("CC") or "cc").split()[0]
    compiler = shlex.split(os.environ.get("CC", "")) or [own if shutil.which(own) else "cc"]
    if not shutil.which(compiler[0]):
        raise CompileFailed(f"There is no C compiler ({compiler[0]}). Install gcc or clang, or set CC.")
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        raise CompileFailed("Python's C headers are missing. On Debian and Ubuntu, install python3.15-dev.")
    given = [flag for name in ("ARCHFLAGS", "CFLAGS", "LDFLAGS") for flag in shlex.split(os.environ.get(name, ""))]
    return [*compiler, *_C_FLAGS, *(_MACOS_FLAGS if sys.platform == "darwin" else _LINUX_FLAGS), *given]


def _open_cache() -> Path | None:
    """Remove the cache's long unused entries, and return its folder. Return None if it can't be written."""
    try:
        folder = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "ropewalk", "extensions")
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        # Another user could plant code in a folder of theirs.
        if folder.stat().st_uid != os.geteuid() or not os.access(folder, os.W_OK):
            return None
    except OSError, RuntimeError:
        return None
    for file in folder.iterdir():
        with suppress(OSError):
            if file.stat().st_mtime < time.time() - _UNUSED_MAX_S:
                file.unlink()
    return folder


def _replace(file: Path, contents: bytes) -> None:
    """Write a file atomically. Writing into an extension would crash the processes that have loaded it."""
    if file.exists() and file.read_bytes() == contents:
        return
    partial = file.with_suffix(f".{os.getpid()}")
    with partial.open("wb") as stream:
        stream.write(contents)
        stream.flush()
        os.fsync(stream.fileno())
    partial.replace(file)


def _run(command: list[str], folder: Path) -> str:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, errors="replace", check=False)
    if done.returncode:
        raise CompileFailed(f"`{shlex.join(command)}` failed.\n{done.stdout}{done.stderr}".strip())
    return done.stdout


def main() -> None:
    """Build in this clone, unless an option asks for something else."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--annotate", type=Path, metavar="FILE")
    parser.add_argument("--tests", action="store_true")
    options = parser.parse_args()
    try:
        if options.tests:
            sys.stdout.writelines(f"{file}\n" for file in tests_of(read_sources()))
        elif file := options.annotate:
            (ROOT / "build").mkdir(exist_ok=True)
            _run([sys.executable, *_CYTHON, "-a", str(file.resolve()), "-o", f"build/{file.stem}.c"], ROOT)
            sys.stdout.write(f"Open build/{file.stem}.html\n")
        else:
            build(ROOT / FOLDER)
    except CompileFailed as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
