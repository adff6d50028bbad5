"""`ropewalk status` says which nodes are silent, and where replicas, nodes and copies of logs are."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner

from ropewalk.cli.admin import cluster
from ropewalk.core.placement import RosterEntry, ServiceSize, place

SERVERS = ["server-a", "server-b", "server-c"]


def member(name: str, region: str, *copies: list[str]) -> dict[str, Any]:
    partition = {"log": "bank/0", "leads": bool(copies), "position": 7, "copies": copies}
    told = {"name": name, "url": None, "drained": False, "unverified": [], "partitions": [partition]}
    return told | {"region": region, "server": f"server-{name}"}


def status(monkeypatch: pytest.MonkeyPatch, *members: dict[str, Any], silent: Sequence[dict[str, Any]] = ()) -> str:
    @contextmanager
    def connected(_: str) -> Iterator[SimpleNamespace]:
        yield SimpleNamespace(get=lambda *_: {"members": members, "silent": silent})

    monkeypatch.setattr(cluster, "open_command_client", connected)
    done = CliRunner().invoke(cluster.status, [])
    assert done.exit_code == 0, done.output
    return done.output


def test_status_shows_the_regions_of_nodes_and_of_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    leader = member("a", "eu", SERVERS, [*SERVERS[1:], "server-d"])
    said = status(monkeypatch, leader, member("b", "us"), member("c", "ap"))
    assert ["a", "eu", "1", "up"] in [line.split() for line in said.splitlines()]
    assert "copies in" in said
    assert "ap, eu, us; ap, server-d, us" in said


def test_status_says_nothing_of_regions_if_no_node_does(monkeypatch: pytest.MonkeyPatch) -> None:
    said = status(monkeypatch, member("a", "", SERVERS))
    assert "region" not in said
    assert "copies" not in said


def test_status_lists_nodes_that_do_not_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    silent = [
        {"name": name, "url": f"http://{name}", "silent_s": silent_s} for name, silent_s in (("a", 7), ("c", 300))
    ]
    said = [line.split() for line in status(monkeypatch, member("b", "", SERVERS), silent=silent).splitlines()]
    assert [line for line in said if line[0] in ("a", "b", "c")] == [
        ["a", "http://a", "NO", "ANSWER", "for", "7", "s"],
        ["b", "1", "up"],
        ["c", "http://c", "NO", "ANSWER", "for", "5", "min"],
    ]


def placed(nodes: int, partitions: int) -> Any:
    placement = place(
        {f"node-{n}": RosterEntry({"bank": ServiceSize(partitions)}) for n in range(nodes)}, "bank", partitions
    )
    members = [
        member(name, "")
        | {
            "partitions": [
                {"log": log, "leads": on[0] == name, "position": 7} for log, on in placement.items() if name in on
            ]
        }
        for name in sorted({name for names in placement.values() for name in names})
    ]
    return {"members": members, "placement": placement}


def test_36_partitions_on_9_nodes_fit_one_screen_with_their_moves_and_warnings(
    capsys: pytest.CaptureFixture[str],
) -> None:
    view = placed(9, 36)
    lost, first = view["members"].pop(), view["members"][0]
    first["dropping"] = [first["partitions"][0]["log"]]
    cluster._print(view, as_json=False)
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) <= 24
    assert max(map(len, lines)) <= 80
    assert lines[1].endswith("up, dropping 1")
    assert next(line for line in lines if line.startswith("node-8")).count("!") == len(lost["partitions"])
    assert lines[-1].endswith(f"(2 of 3) and {len(lost['partitions']) - 1} more. Check node-8.")


def test_a_partition_whose_nodes_are_all_down_is_listed(capsys: pytest.CaptureFixture[str]) -> None:
    view = placed(5, 4)
    view["members"] = [each for each in view["members"] if each["name"] not in view["placement"]["bank/0"]]
    cluster._print(view, as_json=False)
    said = capsys.readouterr().out
    assert "node-0 (down), node-2 (down), node-3 (down)" in said
    assert "No working replica of bank/0 (0 of 3)" in said


def test_status_says_which_nodes_run_compiled_and_why_others_do_not(monkeypatch: pytest.MonkeyPatch) -> None:
    compiled = member("a", "", SERVERS) | {"compiled": True}
    plain = member("b", "") | {"compiled": False, "why_uncompiled": "ROPEWALK_COMPILED=0"}
    assert status(monkeypatch, compiled).endswith("\nBuild: compiled.\n")
    assert status(monkeypatch, compiled, plain).splitlines()[-2:] == [
        "Build of a: compiled.",
        "Build of b: plain Python (ROPEWALK_COMPILED=0).",
    ]


def test_status_names_the_nodes_of_each_release(monkeypatch):
    new, old = member("a", "", SERVERS) | {"release": "0.10"}, member("b", "") | {"release": "0.9"}
    assert status(monkeypatch, new).endswith("\nRelease: Ropewalk 0.10.\n")
    assert status(monkeypatch, new, old).endswith("\nRelease of a: Ropewalk 0.10.\nRelease of b: Ropewalk 0.9.\n")


def test_status_marks_the_node_whose_program_is_older(monkeypatch):
    nodes = [member(name, "", SERVERS) for name in ("old", "new")]
    for version, node in enumerate(nodes):
        node["partitions"][0]["program"] = [5, version]
    lines = status(monkeypatch, *nodes).splitlines()
    assert [line.split()[0] for line in lines if "older program" in line] == ["old"]
