"""API keys are created, rotated, revoked, exported and imported, and never stored."""

import asyncio

import pytest

from ropewalk import open_engine
from tests.access.secured import bearer, problem, secured
from tests.runtime.served import counters
from tests.support.waiting import Wait

ADD = {"counter": "a", "amount": 1}


async def status_of(site, headers: dict) -> int:
    return (await site.http.get("/access/me", headers=headers)).status_code


async def rotated(site, name: str, keep: float) -> dict:
    response = await site.http.post(f"/access/keys/{name}/rotate", json={"keep": keep}, headers=site.admin)
    return bearer(response.json()["key"])


def test_a_key_survives_a_restart_and_is_in_no_file_and_no_list(tmp_path) -> None:
    async def main() -> None:
        engine = f"sqlite:{tmp_path / 'data'}"
        async with secured(counters(), tmp_path / "acc", open_engine(engine)) as site:
            harbor = await site.key("harbor", "client", only={"bank": "1"}, expires=3600)
        async with secured(counters(), tmp_path / "acc", open_engine(engine)) as site:
            me = await site.http.get("/access/me", headers=harbor)
            assert me.json() == {"name": "key:harbor", "roles": ["client"], "only": {"bank": "1"}}
            listed = await site.http.get("/access/callers", headers=site.admin)
            assert [each["name"] for each in listed.json()["items"]] == ["key:admin", "key:harbor"]
            assert "rwk_" not in listed.text + (await site.http.get("/access/export", headers=site.admin)).text
        assert not [
            file for file in (tmp_path / "data").rglob("*") if file.is_file() and b"rwk_" in file.read_bytes()
        ]

    asyncio.run(main())


def test_idempotency_keys_belong_to_their_caller_also_after_a_rotation(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site:

            async def add(headers: dict) -> int:
                response = await site.http.post(
                    "/commands/Add", json=ADD, headers={**headers, "idempotency-key": "k"}
                )
                return response.json()["reply"]

            ada, ben = await site.key("ada", "client"), await site.key("ben", "client")
            assert [await add(ada), await add(ben), await add(await rotated(site, "ada", 0))] == [1, 2, 1]

    asyncio.run(main())


def test_a_rotated_key_lasts_as_long_as_it_is_kept(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site:
            first = await site.key("ada", "client")
            second = await rotated(site, "ada", 3600)
            assert [await status_of(site, each) for each in (first, second)] == [200, 200]
            third = await rotated(site, "key:ada", 0)
            assert [await status_of(site, each) for each in (first, second, third)] == [401, 401, 200]

    asyncio.run(main())


def test_a_cached_key_ends_when_it_expires(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site, asyncio.timeout(60):
            key = await site.key("ada", "client", expires=0.3)
            wait = Wait()
            while (response := await site.http.get("/access/me", headers=key)).status_code == 200:
                await wait.pause()
            assert "expired" in response.json()["detail"]

    asyncio.run(main())


def test_a_revoked_key_is_not_revived_by_a_grant_a_rotation_or_an_import(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site:
            key = await site.key("ada", "client")
            site.http.headers.update(site.admin)
            before = (await site.http.get("/access/export")).json()
            assert (await site.http.post("/access/callers/key:ada/revoke")).json()["revoked"]
            assert problem(await site.http.put("/access/callers/key:ada", json={"roles": ["client"]})) == (
                409,
                "revoked",
            )
            assert problem(await site.http.post("/access/keys/ada/rotate")) == (409, "revoked")
            assert (await site.http.post("/access/export", json=before)).json()["kept"] == 1
            assert await status_of(site, key) == 401

    asyncio.run(main())


def test_an_export_carries_keys_and_revocations_to_another_cluster(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path / "a") as old, secured(counters(), tmp_path / "b") as new:
            ada, ben = await old.key("ada", "client"), await old.key("ben", "client")
            for expected in ([200, 200], [200, 401]):
                exported = (await old.http.get("/access/export", headers=old.admin)).json()
                (await new.http.post("/access/export", json=exported, headers=new.admin)).raise_for_status()
                assert [await status_of(new, each) for each in (ada, ben)] == expected
                await old.http.post("/access/callers/key:ben/revoke", headers=old.admin)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("path", "body", "expected"),
    [
        ("keys", {"name": "ada", "roles": ["client"]}, (409, "exists")),
        ("keys", {"name": "admin", "roles": ["client"]}, (409, "exists")),
        ("keys", {"name": "a b", "roles": ["client"]}, (422, "invalid")),
        ("keys", {"name": "b", "roles": []}, (422, "invalid")),
        ("keys", {"name": "b", "roles": ["node"]}, (422, "invalid")),
        ("keys", {"name": "b", "roles": ["client"], "only": {"Bank": "1"}}, (422, "invalid")),
        ("keys/nobody/rotate", {}, (404, "unknown_caller")),
        ("callers/key:nobody/revoke", {}, (404, "unknown_caller")),
        ("callers/ada/revoke", {}, (422, "invalid")),
        ("callers/key:admin/revoke", {}, (422, "invalid")),
        ("export", {"callers": [{"name": "key:b", "roles": ["client"]}]}, (422, "invalid")),
    ],
)
def test_an_invalid_change_is_refused(tmp_path, path, body, expected) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site:
            await site.key("ada", "operator")
            assert problem(await site.http.post(f"/access/{path}", json=body, headers=site.admin)) == expected

    asyncio.run(main())


def test_only_an_admin_manages_keys(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site:
            site.http.headers.update(await site.key("ops", "operator", "auditor", "backup", "worker"))
            for operation in site.node.guard.operations():
                response = await site.http.request(operation.method, operation.path.replace("{", "").replace("}", ""))
                assert response.status_code == (200 if operation.path == "/access/me" else 403)

    asyncio.run(main())
