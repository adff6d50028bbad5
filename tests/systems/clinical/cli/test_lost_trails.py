"""Audit reports say when a site has lost a trail, even if that site never wrote a record."""

import pytest

from ropewalk import open_engine
from tests.support.waiting import until
from tests.systems.clinical.cli.test_remote import run
from tests.systems.clinical.sites import open_site, patient

pytestmark = pytest.mark.anyio

INCOMPLETE = "The audit trail of south is incomplete"


async def until_known(site, trails):
    async def is_known():
        return len((await site.ask("GET", "/audit/trails")).json()) == trails

    await until(is_known)
    await until(lambda: site.keys("Patient"))


async def lose_south(north, folder):
    await north.put(patient())
    async with open_site("south", peers=[north.url], engine=open_engine(f"sqlite:{folder}")) as south:
        for site in north, south:
            await until_known(site, 2)
        await south.get("Patient/1", Ropewalk_Who="Practitioner/nosy")


async def test_every_report_of_a_rebuilt_site_is_called_incomplete(tmp_path) -> None:
    async with open_site() as north:
        await lose_south(north, tmp_path)
        async with open_site("south", peers=[north.url]) as south:
            await until_known(south, 3)
            for words, code in (("audit who 1", 1), ("audit verify", 0), ("refusals", 0)):
                result = await run(south, *words.split())
                assert (result.exit_code, result.stderr.count(INCOMPLETE)) == (code, 1)
            assert INCOMPLETE in str(await south.get("AuditEvent?patient=1"))
            assert "incomplete" not in str(await north.get("AuditEvent?patient=1"))
            async with open_site("south", engine=open_engine(f"sqlite:{tmp_path}")) as restored:
                result = await run(south, "audit", "who", "1", "--restored", restored.url)
            assert (result.exit_code, result.stdout.count("nosy")) == (0, 1)


async def test_a_restart_loses_no_trail(tmp_path) -> None:
    async with open_site() as north:
        await lose_south(north, tmp_path)
        async with open_site("south", peers=[north.url], engine=open_engine(f"sqlite:{tmp_path}")) as south:
            result = await run(south, "audit", "who", "1")
    assert (result.exit_code, result.stdout.count("nosy")) == (0, 1)


async def test_a_site_that_never_came_back_is_remembered_after_a_restart(tmp_path) -> None:
    async with open_site(engine=open_engine(f"sqlite:{tmp_path}/north")) as north:
        await lose_south(north, tmp_path / "south")
    async with open_site(engine=open_engine(f"sqlite:{tmp_path}/north")) as north:
        result = await run(north, "audit", "who", "1")
    assert (result.exit_code, result.stderr.count(INCOMPLETE)) == (1, 1)
