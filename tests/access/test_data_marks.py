"""Secured data stays secured, and a restore has the grants, or admits nobody without a new one."""

import asyncio
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from ropewalk import App, open_engine
from ropewalk.access import open_guarded_nodes
from ropewalk.access.data_marks import stored_marks
from ropewalk.access.key_backups import may_have_grants, restore_keys, with_later_restrictions
from ropewalk.access.key_store import CreateKey, FindKey, GetGrant, Grant, KeyHash, Revoke, RotateKey, SetGrant
from ropewalk.cli.data.restore import restore
from ropewalk.errors import Rejected
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.storage.transfer.backup_format import Head
from tests.access.issuer import open_issuer
from tests.access.secured import access_folder, secured
from tests.access.test_tokens import SERVICE, me, until
from tests.support import waiting

pytestmark = pytest.mark.anyio


async def open_unguarded(url: str, **options: object) -> str | None:
    """Open data without access control, and return what its backups say about access."""
    opening = open_guarded_nodes([SERVICE], open_engine(url), access=None, **options)
    async with opening as nodes, open_backup(nodes["idle"]) as backup:
        return backup.head.access


@pytest.mark.parametrize("setting", ["", "strict = false", "strict = true"])
async def test_every_folder_secures_its_data(tmp_path: Path, setting: str) -> None:
    url = f"sqlite:{tmp_path}/data"
    assert await open_unguarded(url) == "open"
    async with secured(SERVICE, access_folder(tmp_path / "acc", setting), open_engine(url)):
        pass
    assert await open_unguarded(url, no_access=True) == "secured"
    with pytest.raises(Rejected, match="--no-access"):
        await open_unguarded(url)


@pytest.mark.parametrize("value", ["false", "0", 1])
async def test_only_true_opens_secured_data_to_everybody(tmp_path: Path, value: object) -> None:
    url = f"sqlite:{tmp_path}/data"
    async with App("shop").open(url, access=access_folder(tmp_path / "acc") / "node"):
        pass
    with pytest.raises(Rejected, match="True or False"):
        await App("shop").open(url, no_access=value).__aenter__()
    with pytest.raises(Rejected, match="True or False"):
        await open_unguarded(url, no_access=value)


@pytest.mark.parametrize("has_keys", [True, False])
async def test_a_restore_stays_secured_and_has_the_grants_or_awaits_them(tmp_path: Path, *, has_keys: bool) -> None:
    file, url = tmp_path / "backup", f"sqlite:{tmp_path}/restored"
    async with open_issuer() as issuer:
        folder = access_folder(tmp_path / "acc", issuer.settings())
        tokens = [issuer.bearer(sub=each) for each in ("limited", "revoked", "other")]
        async with secured(SERVICE, folder) as site:
            limit = {"roles": ["client"], "only": {"tenant": "a"}}
            await site.http.put("/access/callers/jwt:limited", json=limit, headers=site.admin)
            await site.http.post("/access/callers/jwt:revoked/revoke", headers=site.admin)
            exported = (await site.http.get("/access/export", headers=site.admin)).json()
            assert [each["name"] for each in exported["callers"]] == ["jwt:limited", "jwt:revoked"]
            device = await site.key("device", "client")
            if not has_keys:
                site.nodes["idle"].cluster.export_keys = None
            file.write_bytes((await site.http.post("/backup", headers=site.admin)).content)
        result = await asyncio.to_thread(CliRunner().invoke, restore, [str(file), "--engine", url])
        assert ("Revoke or narrow again" if has_keys else "access import") in result.output
        with pytest.raises(Rejected, match="--no-access"):
            await open_unguarded(url)
        async with secured(SERVICE, folder, open_engine(url)) as site:
            await until(site, device, 200 if has_keys else 401)
            if not has_keys:
                for headers in (*tokens, await site.key("gate", "proxy", "client") | {"ropewalk-who": "ada"}):
                    assert "access import" in (await until(site, headers, 401)).text
                await site.http.post("/access/export", json=exported, headers=site.admin)
            await until(site, tokens[2], 200)
            assert (await me(site, tokens[0])).json()["only"] == {"tenant": "a"}
            assert (await me(site, tokens[1])).status_code == 401


async def test_a_restore_remembers_that_tokens_were_limited(tmp_path: Path) -> None:
    file, url = tmp_path / "backup", f"sqlite:{tmp_path}/restored"
    async with open_issuer() as issuer:
        limited = issuer.settings('only_claims.tenant = "org"')
        async with secured(SERVICE, access_folder(tmp_path / "acc", limited)) as site:
            file.write_bytes((await site.http.post("/backup", headers=site.admin)).content)
        await asyncio.to_thread(CliRunner().invoke, restore, [str(file), "--engine", url])
        async with secured(SERVICE, access_folder(tmp_path / "new", issuer.settings()), open_engine(url)) as site:
            assert "only_claims.tenant" in (await until(site, issuer.bearer(sub="ada"), 401)).text


async def test_an_archive_has_the_keys_and_revocations_from_after_its_base(tmp_path: Path) -> None:
    folder, url = tmp_path / "acc", f"sqlite:{tmp_path}/restored"
    app = App("idle")

    @app.command
    def touch() -> None:
        pass

    async with app.open(
        f"sqlite:{tmp_path}/old", access=access_folder(folder) / "node", archive=str(tmp_path / "a")
    ) as node:
        await waiting.until(lambda: [*tmp_path.glob("a/**/*base*")], every_s=0.05)
        store = node.guard._directory.store
        for name in "kept", "revoked":
            await store.call(CreateKey(Grant(f"key:{name}", ("client",), keys=(KeyHash(name),))))
        await store.call(Revoke("key:revoked"))
        await node.guard._directory.confirm()
        await touch.call()
    words = [str(tmp_path / "a"), "--engine", url, "--access", str(folder / "node")]
    assert "are restored too" in (await asyncio.to_thread(CliRunner().invoke, restore, words)).output
    async with app.open(url, access=folder / "node") as node:
        grants = [await node.guard._directory.find(FindKey(name)) for name in ("kept", "revoked")]
    assert [each.is_revoked for each in grants] == [False, True]


async def test_a_restore_to_an_earlier_moment_has_the_later_restrictions(tmp_path: Path) -> None:
    access, archive, app = access_folder(tmp_path / "acc") / "node", tmp_path / "archive", App("idle")

    @app.command
    def touch() -> None:
        pass

    def create(name: str) -> CreateKey:
        return CreateKey(Grant(f"key:{name}", ("client",), keys=(KeyHash(name),)))

    later = Revoke("key:leaked"), RotateKey("key:rotated", "new", 0), create("later"), Revoke("oidc:ada")
    later += SetGrant(Grant("key:kept", ("viewer",), {"bank": "1"})), SetGrant(Grant("jwt:bob", ("guest",)))
    moments = []
    for commands in [*map(create, ("kept", "leaked", "rotated"))], (), later, ():
        moments.append(datetime.now(UTC).isoformat())
        async with app.open(f"sqlite:{tmp_path}/old", access=access, archive=archive) as node:
            for command in commands:
                await node.guard._directory.store.call(command)
            await node.guard._directory.confirm()
            await touch.call()
    words = [str(archive), "--engine", f"sqlite:{tmp_path}/new", "--access", str(access), "--at", moments[1]]
    assert (await asyncio.to_thread(CliRunner().invoke, restore, words)).exit_code == 0
    async with app.open(f"sqlite:{tmp_path}/new", access=access) as node:
        find = node.guard._directory.find
        grants = [await find(FindKey(each)) for each in ("kept", "leaked", "rotated", "new", "later")]
        assert [each and not each.is_revoked for each in grants] == [True, False, None, True, None]
        assert (await find(GetGrant("oidc:ada"))).is_revoked
        assert (grants[0].roles, grants[0].only) == (("viewer",), {"bank": "1"})
        assert (await find(GetGrant("jwt:bob"))).roles == ("guest",)


@pytest.mark.parametrize(
    ("field", "wide", "narrow"),
    [
        ("roles", ["admin"], ["viewer"]),
        ("roles", ["client", "worker"], ["client"]),
        ("roles", ["admin", "emergency"], ["admin"]),
        ("only", {"bank": "1"}, {"bank": "1", "purpose": "audit"}),
        ("acts_as", "", "Practitioner/7"),
        ("rate", 0, None),
        ("rate", None, 5),
        ("rate", 50, 5),
        ("expires_ns", None, 7),
        ("expires_ns", 9, 7),
        ("is_revoked", False, True),
    ],
)
def test_a_later_grant_is_carried_back_only_if_it_is_narrower(field, wide, narrow):
    def saved(value):
        return msgspec.json.encode({"grants": [{"name": "cert:till", field: value}], "marks": []})

    for earlier, *later in (wide, narrow), (narrow, wide), (wide, narrow, wide):
        restored = with_later_restrictions(saved(earlier), [*map(saved, later)])
        assert msgspec.json.decode(restored)["grants"][0][field] == narrow
    assert with_later_restrictions(none := b'{"grants":[],"marks":[]}', [saved(wide)]) == none


async def test_the_stored_keys_of_a_backup_are_restored(tmp_path: Path) -> None:
    keys = b'{"grants":[{"type":"Grant","name":"key:a","keys":[{"sha256":"9f"}]}],"marks":["oidc.roles","secured"]}'
    engine = open_engine(f"sqlite:{tmp_path}")
    await restore_keys(engine, Head(1, "0.10.0", 1, "a", {}, "secured", keys=keys))
    assert await stored_marks(engine) == {"oidc.roles", "secured"}
    await engine.close()


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        (b"\x96\xa4Head\x01\xa50.2.0\x01\xa1a\x80", False),
        (b"\x96\xa4Head\x01\xa50.3.0\x01\xa1a\x80", True),
        (b"\x97\xa4Head\x01\xa50.3.0\x01\xa1a\x80\xa4open", False),
        (b"\x97\xa4Head\x01\xa50.4.0\x01\xa1a\x80\xa7guarded", True),
    ],
)
def test_a_backup_s_header_says_whether_grants_may_be_missing(stored: bytes, expected: bool) -> None:
    assert may_have_grants(msgspec.msgpack.decode(stored, type=Head)) == expected
