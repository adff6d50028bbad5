"""The identity of data, as release 0.10.0 stores it in an engine, a backup, an archive and a mirror."""

import asyncio
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from ropewalk.app.data_tools.sql.mirror import SqlMirror
from ropewalk.app.data_tools.sql.sqlite import open_sqlite
from ropewalk.app.data_tools.sql.status import OtherApp, store_state
from ropewalk.app.data_tools.sql.system_mirror import SystemMirror
from ropewalk.host.file_origin import FileOrigin
from ropewalk.runtime.archive.layout import IDENTITY
from ropewalk.runtime.archive.store import ArchiveStore
from ropewalk.storage.local.identity import RECORD_FILE, DataIdentity, FolderRegister, Hold, identify, read_record
from ropewalk.storage.transfer.backup_format import read_frames
from ropewalk.storage.transfer.buckets import open_bucket

SHOP = DataIdentity("00112233aabbccdd", "0123456789abcdef")
COPY = replace(SHOP, branch="fedcba9876543210")
READER = SimpleNamespace(place="the node")

RECORD = (
    b'{"services":{"shop":{"identity":{"id":"00112233aabbccdd","branch":"0123456789abcdef"},'
    b'"hold":{"cause":"restored","since_ns":7,"takes_writes":true},"claims":["c1"]},'
    b'"mail":{"identity":{"id":"4455667788990011","branch":""},"is_resuming":true,"archived_to":"a1",'
    b'"positions":{"0":12,"1":34}}},"origin":{"inode":5,"changed_ns":6,"created_ns":4}}'
)
BACKUP = bytes.fromhex(
    "726f706577616c6b206261636b75700af300000039ef02d15307d16041d6592de86039badc0010a44865616401a6302e31302e3007a4"
    "73686f7081a673686f702f3085a773657276696365a473686f70a9706172746974696f6e00aa706172746974696f6e7301a462617365"
    "00a77265616368656488a8706f736974696f6e00a46d61696c83a8616363657074656480a473656e7480a7736574746c656480a77265"
    "73756c7473c400a8636865636b73756dc400a66576656e747300a46c6f677300a7646f726d616e7400a6706172656e74c0c00090c2a0"
    "c400c0c4066772616e747381a473686f7082a26964b030303131323233336161626263636464a66272616e6368b03031323334353637"
    "3839616263646566c305000000b4eba8001b393a16d83274f7504fe5eb91a3456e64"
)
ARCHIVE = b'{"format":1,"id":"%b","key":"","origins":{},"owners":{"shop":"00112233aabbccdd"}}' % (b"a1" * 16)
APP_MIRROR = (
    '{"format":2,"app":"shop","salt":"AAAA",'
    '"live":{"layouts":{},"versions":{},"positions":{},"time_ns":1,"with_private":false},'
    '"identity":{"id":"00112233aabbccdd","branch":"0123456789abcdef"}}'
)
SYSTEM_MIRROR = (
    '{"format":1,"system":"shop",'
    '"live":{"identities":{"shop":{"id":"00112233aabbccdd","branch":"0123456789abcdef"}}}}'
)


def backup_head():
    return next(read_frames(iter([BACKUP]), where="the sample"))


@contextmanager
def target_with(state, folder):
    with open_sqlite(folder / "mirror.db") as target:
        with target.transaction():
            store_state(target, "shop", 1, state, is_first=True)
        yield target


def test_a_stored_record_has_each_services_hold_claims_archive_and_positions(tmp_path):
    (tmp_path / RECORD_FILE).write_bytes(RECORD)
    record = asyncio.run(read_record(FolderRegister(tmp_path)))
    shop, mail = record.services["shop"], record.services["mail"]
    assert (shop.identity, shop.hold, shop.claims) == (SHOP, Hold("restored", 7, takes_writes=True), ("c1",))
    assert (mail.hold, mail.is_resuming, mail.archived_to, mail.positions) == (None, True, "a1", {0: 12, 1: 34})
    assert record.origin == FileOrigin(inode=5, changed_ns=6, created_ns=4)


def test_a_stored_origin_shows_that_its_folder_was_copied(tmp_path):
    (tmp_path / RECORD_FILE).write_bytes(RECORD)
    mail = asyncio.run(identify(FolderRegister(tmp_path), ["mail"])).services["mail"]
    assert (mail.identity.id, mail.hold.cause) == ("4455667788990011", "copied")


def test_a_stored_backup_has_the_grants_the_identities_and_the_hold():
    head = backup_head()
    assert (head.keys, head.identities, head.is_held) == (b"grants", {"shop": SHOP}, True)


def test_a_stored_archive_names_the_owner_of_each_service(tmp_path):
    (tmp_path / IDENTITY).write_bytes(ARCHIVE)
    store = asyncio.run(ArchiveStore.open(open_bucket(str(tmp_path)), None))
    assert store.identity.owners == {"shop": SHOP.id}


def test_a_stored_mirror_of_an_app_refuses_a_held_copy(tmp_path):
    with target_with(APP_MIRROR, tmp_path) as target:
        mirror = SqlMirror(READER, target)
        with pytest.raises(OtherApp, match="held copy"):
            mirror._positions_in(replace(backup_head(), identities={"shop": COPY}))
        assert mirror._positions_in(backup_head()).keys() == {"shop/0"}


def test_a_stored_mirror_of_a_system_recognizes_its_data(tmp_path):
    with target_with(SYSTEM_MIRROR, tmp_path) as target:
        mirror = SystemMirror(READER, target, "shop", SimpleNamespace(tables=[]), tmp_path)
        heads = [replace(backup_head(), identities={"shop": each}) for each in (SHOP, replace(SHOP, id="f" * 16))]
        assert [mirror._is_other_data(each) for each in heads] == [False, True]
