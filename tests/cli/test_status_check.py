"""`ropewalk status` says why a partition is down, and only `--check` changes its exit code."""

import asyncio
import json

from ropewalk import App
from ropewalk.errors import Bug
from tests.console.consoles import consoled
from tests.coordination.jobs.test_operating import command
from tests.waiting import until


def test_a_stopped_partition_is_explained_and_fails_the_check():
    app = App("fragile")

    @app.command
    def stop() -> None:
        raise Bug("The count of rows is wrong.")

    async def main():
        async with consoled(app.service()) as console:
            status = "status", "--url", console.url
            assert "Warning" not in await command(*status, "--check")
            await console.http.post("/commands/stop", json={})
            await until(console.nodes["fragile"].cluster.attention.entries)
            text = await command(*status)
            assert ("1 of 1 replicas STOPPED" in text, text.count("The count of rows is wrong")) == (True, 1)
            [member] = json.loads(await command(*status, "--check", "--json", code=1))["members"]
            assert [each["kind"] for each in member["attention"]] == ["partition"]
            assert len((await console.until("", lambda data: data["needs"]))["needs"]) == 1

    asyncio.run(main())
