"""`--sites 3` runs three sites on this machine, and `ropewalk sites` cuts the links between them."""

import asyncio
import json
import socket
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ropewalk.cli.main import main
from ropewalk.cli_toolkit.client import NO_SERVICE
from ropewalk.replication.sites.service import CERTIFICATE_FILE
from tests.cli.running import running
from tests.replication.sites.notes import open_site
from tests.support import patient_httpx as httpx

SERVICE = "tests.replication.sites.notes:NOTES"


def ropewalk(*words: str, url: str) -> Any:
    result = CliRunner().invoke(main, [*words, "--url", url, "--json"])
    assert result.exit_code == 0, result.output
    return [json.loads(line) for line in result.stdout.splitlines()]


def test_sites_on_one_machine_exchange_changes_and_links_are_cut_from_any_of_them(tmp_path: Path) -> None:
    with running("serve", SERVICE, "--sites", "3", "--engine", f"sqlite:{tmp_path}") as started:
        urls = {site["name"]: site["url"] for site in started.started["sites"]}
        assert list(urls) == ["site1", "site2", "site3"]
        for name, url in urls.items():
            peers = httpx.get(f"{url}/exchange").json()["peers"]
            assert {name: url} | {peer["site"]: peer["url"] for peer in peers} == urls
        token = httpx.post(f"{urls['site1']}/commands/Put", json={"key": "drink", "text": "tea"}).json()["token"]
        headers = {"Ropewalk-Token": token, "Ropewalk-Deadline": "60"}
        assert httpx.get(f"{urls['site3']}/state/drink", headers=headers).json()["value"] == "tea"
        [cut] = ropewalk("sites", "cut", "site2", "site3", url=urls["site1"])
        assert (cut["site"], cut["open"]) == ("site3", False)
        [there] = ropewalk("sites", url=urls["site2"])
        assert {peer["site"]: peer["open"] for peer in there["peers"]} == {"site1": True, "site3": False}
        # The link is cut at site2, and is restored from its other end.
        [joined] = ropewalk("sites", "join", "site3", "site2", url=urls["site3"])
        assert joined["open"]
        assert all(peer["open"] for peer in httpx.get(f"{urls['site2']}/exchange").json()["peers"])
        # The options count before the command too.
        before = CliRunner().invoke(main, ["sites", "--url", urls["site2"], "--json", "join", "site2", "site3"])
        assert json.loads(before.output)["site"] == "site3"
        assert ropewalk("sites", "conflicts", url=urls["site1"]) == []
        assert started.stop() == 0
    assert sorted(path.name for path in tmp_path.iterdir()) == ["site1", "site2", "site3"]


def test_cutting_a_link_waits_for_a_peer_that_starts_later() -> None:
    async def cut_early() -> Any:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            async with open_site("north", peers=[f"http://127.0.0.1:{silent.getsockname()[1]}"]) as north:
                cutting = asyncio.to_thread(ropewalk, "sites", "cut", "north", "south", url=north.url)
                async with asyncio.TaskGroup() as tasks:
                    cut = tasks.create_task(cutting)
                    done, _ = await asyncio.wait([cut], timeout=0.5)
                    assert not done
                    async with open_site("south", peers=[north.url]):
                        return await cut

    [peer] = asyncio.run(cut_early())
    assert (peer["site"], peer["open"]) == ("south", False)


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["--peer", "http://127.0.0.1:1"], "--peer needs --site"),
        (["--sites", "3", "--engine", "nats://127.0.0.1"], "one process for each site"),
        (["--site", "north", "--sites", "3"], "Leave out --site"),
        (["--site", "north/1"], "Invalid site name"),
        (["--site", "north", "--peer", "south"], "Invalid URL"),
        (["--site", "north", "--peer", "http://south.invalid"], "ropewalk sites keys"),
    ],
)
def test_options_that_do_not_fit_are_refused(words: list[str], told: str) -> None:
    result = CliRunner().invoke(main, ["serve", SERVICE, *words])
    assert result.exit_code != 0
    assert told in result.output


def test_sites_exchange_changes_with_the_keys_that_were_printed() -> None:
    result = CliRunner().invoke(main, ["sites", "keys", "north", "south"])
    assert result.exit_code == 0
    lines = [line for line in result.output.splitlines() if not line.startswith("#")]
    [(name, known), (key, of_north), (_, of_south)] = [line.split("=", 1) for line in lines]
    with running("serve", SERVICE, "--site", "north", environment={name: known, key: of_north}) as north:
        peer = ["--peer", north.url]
        with running("serve", SERVICE, "--site", "south", *peer, environment={name: known, key: of_south}) as south:
            answer = httpx.post(f"{south.url}/commands/Put", json={"key": "drink", "text": "tea"})
            headers = {"Ropewalk-Token": answer.json()["token"], "Ropewalk-Deadline": "60"}
            assert httpx.get(f"{north.url}/state/drink", headers=headers, timeout=60.0).json()["value"] == "tea"
            south.stop()
        north.stop()
    invalid = CliRunner().invoke(main, ["sites", "keys", "north:south"])
    assert (invalid.exit_code, "Invalid site name" in invalid.output) == (1, True)
    [shown] = CliRunner().invoke(main, ["sites", "keys", "north", "--json"]).output.splitlines()
    assert list(json.loads(shown)) == ["site", "private", "public"]


def test_a_site_is_taken_out_and_a_list_that_reached_nobody_is_said_so(tmp_path: Path) -> None:
    def run(*words: str) -> tuple[int, str]:
        result = CliRunner().invoke(main, ["sites", *words, "--folder", str(tmp_path)])
        return result.exit_code, result.output

    assert run("certify", "north", "south")[0] == 0
    with running("serve", SERVICE, "--site", "north", environment={CERTIFICATE_FILE: str(tmp_path)}) as north:
        assert run("revoke", "south", "--url", north.url) == (0, "south is revoked.\n")
        assert run("revoke", "west", "--url", north.url) == (1, f"Error: {tmp_path} has no certificate of west.\n")
        north.stop()
        code, told = run("revoke", "south", "--url", north.url)
        assert code == NO_SERVICE
        assert "no site has it. Run the command again." in told
