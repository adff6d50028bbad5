"""The names and folders of ephemeral instances, which `ephemeral=on` in an engine's URL declares.

    FOLDER/.instances/          locked while a process joins or leaves an instance
        KEY/                    one instance's files; each of its processes holds a shared lock on it
            name.txt
            .keep               if it exists, the files are moved instead of deleted
    FOLDER/.kept/NAME/          such files, until an operator deletes them

An instance lasts for as long as a process holds it. Each process that joins or leaves deletes the folders that no
process holds, so those of killed instances go too.

Promise:    a new instance has an empty folder and a random name. Nothing outside `.instances` is deleted.
Checked by: tests/storage/postgresql/test_instances.py
"""

import fcntl
import os
import re
import secrets
import shutil
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import blake2b
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import parse_qsl

from ropewalk.errors import Rejected
from ropewalk.host.folders import exists
from ropewalk.storage.local.files import usable
from ropewalk.storage.postgresql import FOLDER

INSTANCE_OPTION: Final = "instance"
"""The URL option in which `held_instance` passes an instance's key on."""

_KEY_BYTES: Final = 6
_KEY: Final = re.compile(f"[0-9a-f]{{{2 * _KEY_BYTES}}}")

_HOST_CHARACTERS_MAX: Final = 40

_NAME_FILE: Final = "name.txt"
_KEEP_FILE: Final = ".keep"


class Instance(NamedTuple):
    """An instance that this process holds."""

    name: str
    folder: Path


def is_ephemeral(url: str) -> bool:
    """Return True if an engine's URL declares disposable instances, whose local files don't last."""
    return url.startswith(("postgresql:", "postgres:")) and _options(url).get("ephemeral") == "on"


@contextmanager
def held_instance(url: str, *, shared_by: str | None = None) -> Iterator[str]:
    """Yield a URL whose engines all have one name and one folder, until the block ends.

    Processes on one machine that pass the same `url` and `shared_by` get the same instance. A URL without
    `ephemeral=on`, or one that this function has yielded, is unchanged.
    """
    options = _options(url)
    if not is_ephemeral(url) or INSTANCE_OPTION in options:
        yield url
        return
    key = None
    if shared_by is not None:
        key = blake2b(ascii((url, shared_by)).encode(), digest_size=_KEY_BYTES).hexdigest()
    with open_instance(Path(options.get("folder", FOLDER)), key, options.get("name")) as instance:
        yield f"{url}&{INSTANCE_OPTION}={instance.folder.name}"


@contextmanager
def open_instance(parent: Path, key: str | None, name_prefix: str | None) -> Iterator[Instance]:
    """Hold the instance with this key, or a new one. Raises Rejected if `parent` can't be written to."""
    folder = instance_folder(parent.absolute(), key or secrets.token_hex(_KEY_BYTES))
    name_file = folder / _NAME_FILE
    with ExitStack() as stack:
        stack.callback(_clean_up, folder.parent)
        with usable(folder.parent), _locked(folder.parent):
            _delete_unheld(folder.parent)
            folder.mkdir(mode=0o700, exist_ok=True)
            fcntl.flock(stack.enter_context(_opened(folder)), fcntl.LOCK_SH)
            if not exists(name_file):
                name_file.write_text(_new_name(name_prefix))
            name = name_file.read_text()
        yield Instance(name, folder)


def instance_folder(parent: Path, key: str) -> Path:
    """Return the folder of an instance. Raises Rejected if the key is invalid."""
    if not _KEY.fullmatch(key):
        raise Rejected(f"Remove {INSTANCE_OPTION}= from the URL of the engine. Use name= to name an instance.")
    return parent / ".instances" / key


def kept_folder(folder: Path) -> Path:
    """Return the place to which the files in an instance's folder are moved if it is marked."""
    return folder.parents[1] / ".kept" / (folder / _NAME_FILE).read_text()


def mark_kept(folder: Path) -> None:
    """Have an instance's files moved instead of deleted, even if its process is killed."""
    (folder / _KEEP_FILE).touch()


def move_kept(folder: Path) -> None:
    """Move a marked instance's files now. A web worker that takes over its folder then starts a new instance."""
    with _locked(folder.parent):
        _move_if_marked(folder)


def _move_if_marked(folder: Path) -> None:
    if not exists(folder / _KEEP_FILE):
        return
    target = kept_folder(folder)
    target.mkdir(mode=0o700, parents=True, exist_ok=True)
    for entry in list(folder.iterdir()):
        # The other web workers still use the locks and sockets in `.workers`.
        if entry.name not in (_KEEP_FILE, _NAME_FILE, ".workers"):
            entry.rename(target / entry.name)
    (folder / _KEEP_FILE).unlink()
    (folder / _NAME_FILE).unlink()


def _options(url: str) -> dict[str, str]:
    return dict(parse_qsl(url.partition("?")[2], keep_blank_values=True))


def _new_name(prefix: str | None) -> str:
    # Some platforms give all instances the same host name and process id.
    name = f"{prefix or socket.gethostname()[:_HOST_CHARACTERS_MAX]}-{secrets.token_hex(4)}"
    return re.sub(r"[^A-Za-z0-9-]+", "-", name).strip("-")


def _clean_up(instances: Path) -> None:
    with suppress(OSError), _locked(instances):
        _delete_unheld(instances)


def _delete_unheld(instances: Path) -> None:
    for folder in instances.iterdir():
        if _KEY.fullmatch(folder.name):
            # It may be held, or belong to another user.
            with suppress(OSError), _opened(folder) as descriptor:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                _move_if_marked(folder)
                shutil.rmtree(folder)


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    with _opened(folder) as descriptor:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        try:
            yield
        finally:
            # Closing is not enough if another thread has forked meanwhile.
            fcntl.flock(descriptor, fcntl.LOCK_UN)


@contextmanager
def _opened(folder: Path) -> Iterator[int]:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
