"""The access folder: created once, checked at the start, and followed while the node runs."""

import asyncio
import ssl

import pytest

from ropewalk.access import AccessFolder, certify, create_access_folders
from ropewalk.access.credentials import hash_of
from ropewalk.access.service import node_folder
from ropewalk.errors import Rejected
from tests.access.secured import access_folder, bearer, secured, trusting
from tests.runtime.served import counters
from tests.support.waiting import Wait, until


def test_init_writes_private_files_and_the_edge_gets_no_data_key(tmp_path) -> None:
    folder = access_folder(tmp_path / "acc")
    assert {each.stat().st_mode & 0o077 for each in (folder, *folder.rglob("*"))} == {0}
    with pytest.raises(Rejected, match="not empty"):
        create_access_folders(folder, ["127.0.0.1"])
    with pytest.raises(Rejected, match="not `edge`"):
        node_folder(folder / "edge")
    with pytest.raises(Rejected, match=r"Use .*acc/node"):
        node_folder(folder)


@pytest.mark.parametrize(
    ("name", "added", "message"),
    [
        ("access.toml", "tsl = false", "unknown field `tsl`"),
        ("access.toml", "rate = fast", "at line"),
        ("access.toml", 'webhook_networks = ["10.0.0.1/8"]', "host bits"),
        ("access.toml", '[oidc]\nissuer = "https://id.example"', "audience"),
        ("access.toml", '[oidc]\nissuer = "http://id.example"\naudience = "a"', "needs https"),
        ("access.toml", '[oidc]\nissuer = "https://id.example"\naudience = "a"', "Missing `roles`"),
        ("group.key", "short", "hexadecimal"),
        ("data.key", "0" * 128, "one line"),
    ],
)
def test_a_broken_file_stops_the_start_and_names_the_cause(tmp_path, name, added, message) -> None:
    file = access_folder(tmp_path) / "node" / name
    file.write_text(f"{file.read_text()}\n{added}\n")
    with pytest.raises(Rejected, match=message):
        AccessFolder(file.parent)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_that_windows_saved_are_read(tmp_path, encoding) -> None:
    node = access_folder(tmp_path) / "node"
    before = AccessFolder(node)
    for name in ("access.toml", "group.key"):
        (node / name).write_text((node / name).read_text(), encoding=encoding, newline="\r\n")
    after = AccessFolder(node)
    assert (after.settings, after.group_keys) == (before.settings, before.group_keys)


async def served_name(site) -> str:
    context = trusting(site.folder)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    _, writer = await asyncio.open_connection("127.0.0.1", site.http.base_url.port, ssl=context)
    writer.transport.abort()
    return writer.get_extra_info("peercert")["subject"][0][0][1]


def test_a_replaced_certificate_is_served_and_a_broken_one_leaves_it_in_force(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site, asyncio.timeout(60):
            assert await served_name(site) == "node"
            certify(tmp_path, "renewed", ["127.0.0.1"]).replace(tmp_path / "node" / "tls.pem")
            wait = Wait()
            while await served_name(site) != "renewed":
                await wait.pause()
            (tmp_path / "node" / "tls.pem").write_bytes((tmp_path / "ca.pem").read_bytes())
            await until(lambda: site.node.cluster.warnings)
            assert "stays in force" in site.node.cluster.warnings[0]
            assert await served_name(site) == "renewed"

    asyncio.run(main())


def test_editing_the_settings_replaces_the_admin_key(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site:
            assert (await site.http.get("/access/me", headers=site.admin)).status_code == 200
            file = tmp_path / "node" / "access.toml"
            file.write_text(file.read_text().replace(site.node.access.settings.admin_key_sha256, hash_of("rwk_new")))
            site.node.access.refresh()
            assert (await site.http.get("/access/me", headers=site.admin)).status_code == 401
            assert (await site.http.get("/access/me", headers=bearer("rwk_new"))).json()["name"] == "key:admin"

    asyncio.run(main())
