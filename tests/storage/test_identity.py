"""Data keeps its random identity wherever it restarts, and a copy of its folder is told from it."""

import asyncio
import shutil
import subprocess
import sys
from contextlib import AsyncExitStack

import pytest
from msgspec.structs import replace

from ropewalk import open_engine, open_node
from ropewalk.errors import Damaged, Rejected
from ropewalk.host.file_origin import FileOrigin
from ropewalk.startup.nodes import prepare_node
from ropewalk.startup.options import resolve_options
from ropewalk.storage.local.identity import DataIdentity, FolderRegister, Hold, ServiceRecord, identify, read_record
from tests.harness.requirements import require_namespaces, skip_as_impossible
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.storage.nats.conftest import one_server  # noqa: F401
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.storage.test_checkpoint_archive import cluster  # noqa: F401

SAMPLE = (
    b'{"services":{"shop":{"identity":{"id":"0123456789abcdef","branch":"fedcba9876543210"},'
    b'"hold":{"cause":"restored","since_ns":7,"takes_writes":true},"claims":["00000000000000aa"],'
    b'"archived_to":"s3://backups/shop"}},"origin":{"inode":1,"changed_ns":2,"created_ns":3}}'
)
SAMPLE_WITH_STAMP = (
    b'{"services":{"shop":{"identity":{"id":"0123456789abcdef","branch":""},"stamp":9,'
    b'"hold":{"cause":"copied","since_ns":7,"evidence":"It is older.","is_resume_requested":true}}}}'
)


def started(folder):
    return asyncio.run(identify(FolderRegister(folder), ["shop"])).services["shop"]


def copy_later(source, target):
    """Copy a folder, once the file system's coarse clock has moved on."""
    while not target.exists() or len({(each / "origin.txt").stat().st_ctime_ns for each in (source, target)}) == 1:
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(source, target)
    return target


async def identity_at(engine):
    async with open_node(COUNTERS, engine) as node:
        await node.call(Add("a", 1))
        return node.cluster.identities[COUNTERS.name]


def test_the_stored_sample_is_read(tmp_path):
    (tmp_path / "identity.json").write_bytes(SAMPLE)
    record = asyncio.run(read_record(FolderRegister(tmp_path)))
    identity, hold = DataIdentity("0123456789abcdef", "fedcba9876543210"), Hold("restored", 7, takes_writes=True)
    assert record.services == {
        "shop": ServiceRecord(identity, hold, claims=("00000000000000aa",), archived_to="s3://backups/shop")
    }
    assert record.origin == FileOrigin(1, 2, 3)
    (tmp_path / "identity.json").write_bytes(SAMPLE_WITH_STAMP)
    shop = asyncio.run(read_record(FolderRegister(tmp_path))).services["shop"]
    assert (shop.stamp, shop.hold) == (9, Hold("copied", 7, evidence="It is older.", is_resume_requested=True))
    (tmp_path / "identity.json").write_bytes(SAMPLE[:50])
    with pytest.raises(Damaged, match=r"delete identity\.json"):
        started(tmp_path)


def test_each_folder_gets_its_own_identity_and_keeps_it(tmp_path):
    first, again, other = (asyncio.run(identity_at(open_engine(f"sqlite:{tmp_path}/{each}"))) for each in "aab")
    assert first == again != other


def test_nodes_that_start_together_agree_and_a_new_node_learns_the_identity(cluster):  # noqa: F811
    async def scenario():
        async with AsyncExitStack() as stack:
            engines = [cluster.engine(name) for name in "abc"]
            for engine in engines:
                stack.push_async_callback(engine.close)
                await engine.read_roster()
            records = await asyncio.gather(*(identify(each.identity_register, [COUNTERS.name]) for each in engines))
            await engines[0].remove_member("b")
        assert records[0] == records[1] == records[2]
        assert await identity_at(cluster.engine("d")) == records[0].services[COUNTERS.name].identity

    asyncio.run(scenario())


def test_a_renamed_app_is_refused_in_its_folder_and_a_new_one_starts_in_its_own(cluster):  # noqa: F811
    async def start(name, node):
        opener = await prepare_node([name], engine := cluster.engine(node), resolve_options({}))
        async with opener.open([replace(COUNTERS, name=name)], engine) as nodes:
            await nodes[name].call(Add("a", 1))

    for _ in range(2):
        asyncio.run(start("shop", "a"))
    with pytest.raises(Rejected, match="has the data of shop, and store would start empty"):
        asyncio.run(start("store", "a"))
    asyncio.run(start("store", "b"))


def test_a_renamed_or_linked_folder_with_new_permissions_is_the_same(tmp_path):
    first = started(tmp_path / "data")
    folder = (tmp_path / "data").rename(tmp_path / "renamed")
    for file in folder.iterdir():
        file.chmod(0o660)
    (tmp_path / "link").symlink_to(folder)
    assert started(tmp_path / "link") == started(folder) == first


def test_a_copy_is_held_on_a_new_branch_even_in_the_place_of_its_original(tmp_path):
    first = started(data := tmp_path / "data")
    copy_later(data, tmp_path / "older")
    shutil.rmtree(data)
    copy = started(shutil.copytree(tmp_path / "older", data))
    assert (copy.hold.cause, copy.identity.id) == ("copied", first.identity.id)
    assert copy.identity != first.identity
    assert started(data) == copy


@pytest.mark.parametrize(
    ("later", "is_same"),
    [
        (FileOrigin(9, 2, 0), True),
        (FileOrigin(9, 9, 3), True),
        (FileOrigin(1, 9, 0), True),
        (FileOrigin(1, 9, 9), False),
        (FileOrigin(9, 9, 0), False),
    ],
)
def test_file_systems_without_stable_inodes_or_creation_times_cause_no_hold(later, is_same):
    assert FileOrigin(1, 2, 3).is_same_file(later) == is_same


_START = """
import asyncio, pathlib, sys
from ropewalk.storage.local.identity import FolderRegister, identify
print(asyncio.run(identify(FolderRegister(pathlib.Path(sys.argv[1])), ["shop"])).services["shop"])
"""

_MOUNTS = """
set -e
start() { "$PYTHON" -c "$START" "$1"; }
overlay() { mount -t overlay overlay -o lowerdir=data,upperdir=upper,workdir=work "$1"; }
mkdir bound upper work merged
mount --bind data bound; start bound
mount -o remount,bind,noatime bound || true; start bound
unshare --uts sh -c 'hostname container; "$PYTHON" -c "$START" bound'
overlay merged; start merged; start merged/inner > inner
umount merged; overlay bound; start bound; start bound/inner | cmp - inner
"""


def test_a_bind_mount_a_remount_a_new_container_and_an_overlay_are_the_same_place(tmp_path, monkeypatch):
    require_namespaces()
    first = started(tmp_path / "data")
    monkeypatch.setenv("PYTHON", sys.executable)
    monkeypatch.setenv("START", _START)
    command = ["unshare", "--map-root-user", "--mount", "sh", "-c", _MOUNTS]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=300)
    if "mount: " in done.stderr and done.returncode:
        skip_as_impossible("this user may not make these mounts")
    assert (done.returncode, done.stdout.splitlines()) == (0, [str(first)] * 5), done.stderr
