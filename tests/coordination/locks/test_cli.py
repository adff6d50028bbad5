"""Coordination from the command line: commands that run while something is held, and what many programs share."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from click.testing import CliRunner

from ropewalk.cli.main import main
from tests.cli.running import ROOT, Running, asked, ropewalk, running
from tests.support import patient_httpx as httpx

PRINT_TOKEN = (sys.executable, "-c", "import os; print(os.environ['ROPEWALK_TOKEN'])")


@pytest.fixture(scope="module")
def service() -> Iterator[Running]:
    """One service for all of these tests: each has names of its own."""
    with running("up", "coordination", "--engine", "memory:", "--partitions", "3") as service:
        yield service
        assert service.stop() == 0


def test_a_command_runs_while_the_lock_is_held_and_has_its_token(service: Running) -> None:
    tokens = []
    for _ in range(2):
        ran = ropewalk("coordination", "lock", "jobs/report", "--url", service.url, "--json", "--", *PRINT_TOKEN)
        assert ran.returncode == 0, ran.stderr
        assert json.loads(ran.stderr) == {"name": "jobs/report", "token": int(ran.stdout)}
        tokens.append(int(ran.stdout))
    assert tokens[0] < tokens[1]
    assert httpx.get(f"{service.url}/claims", params={"name": "jobs/report"}).json()["held"] == []


def test_the_exit_code_is_the_commands(service: Running) -> None:
    command = ("coordination", "lock", "jobs/exit", "--url", service.url, "--")
    assert ropewalk(*command, sys.executable, "-c", "raise SystemExit(7)").returncode == 7
    absent = ropewalk(*command, "no-such-program")
    assert (absent.returncode, "Can't run no-such-program" in absent.stderr) == (127, True)
    assert ropewalk(*command, sys.executable, "-c", "raise SystemExit(1)").returncode == 1
    nowhere = ropewalk("coordination", "lock", "jobs/exit", "--url", "http://127.0.0.1:9", "--", *PRINT_TOKEN)
    assert (nowhere.returncode, "ropewalk up coordination" in nowhere.stderr) == (69, True)


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (("coordination", "lock", ""), "The name is empty"),
        (("coordination", "config", "get", ""), "The name is empty"),
        (("coordination", "config", "list", ""), "The name is empty"),
        (("coordination", "counter", "add", ""), "The name is empty"),
        (("coordination", "election", "leader", ""), "The name is empty"),
        (("coordination", "lock", "jobs/a", "--ttl", "0"), "0.1<=x<=86400"),
        (("coordination", "lease", "jobs/a", "--ttl", "0"), "0.1<=x<=86400"),
        (
            ("coordination", "semaphore", "pool/a", "--permits", "2", "--takes", "3"),
            "--takes 3 is more than --permits 2",
        ),
        (("coordination", "semaphore", "pool/a", "--permits", "1000001"), "1<=x<=1000000"),
    ],
)
def test_what_can_not_be_asked_for_is_a_wrong_use(words: tuple[str, ...], told: str) -> None:
    done = CliRunner().invoke(main, words)
    assert (done.exit_code, told in done.stderr) == (2, True)


def test_the_exit_codes_are_in_the_help() -> None:
    for words in (["coordination", "lock"], ["coordination", "semaphore"], ["coordination", "election", "lead"]):
        told = ropewalk(*words, "--help").stdout
        assert all(code in told for code in ("75", "127", "69"))


def test_who_does_not_wait_is_refused_and_runs_nothing(service: Running) -> None:
    wanted = {"name": "jobs/busy", "session": "ada", "ttl_ms": 60_000}
    httpx.post(f"{service.url}/claims/acquire", json=wanted).raise_for_status()
    ran = ropewalk("coordination", "lock", "jobs/busy", "--wait", "0", "--url", service.url, "--", *PRINT_TOKEN)
    assert (ran.returncode, ran.stdout) == (75, "")
    assert "'jobs/busy' is not free" in ran.stderr


def test_who_has_it_and_who_waits_is_told(service: Running) -> None:
    assert ropewalk("coordination", "claims", "who", "jobs/who", "--url", service.url).stdout == "nobody has it\n"
    for session in ("ada", "ben", "cleo"):
        wanted = {"name": "jobs/who", "session": session, "ttl_ms": 60_000, "wait_s": 0.01}
        httpx.post(f"{service.url}/claims/acquire", json=wanted).raise_for_status()
    [who] = asked(service, "coordination", "claims", "who", "jobs/who")
    [held], queue = who["held"], who["queue"]
    assert [held["session"], *(each["session"] for each in queue)] == ["ada", "ben", "cleo"]
    words = ropewalk("coordination", "claims", "who", "jobs/who", "--url", service.url).stdout
    assert words == f"ada has it (token {held['token']})\nben waits\ncleo waits\n"
    wanted = {"name": "pool/who", "kind": "semaphore", "session": "ada", "ttl_ms": 60_000, "permits": 4, "takes": 3}
    token = httpx.post(f"{service.url}/claims/acquire", json=wanted).json()["token"]
    words = ropewalk("coordination", "claims", "who", "pool/who", "--kind", "semaphore", "--url", service.url).stdout
    assert words == f"ada has it (token {token}), 3 of 4 permits\n"
    assert asked(service, "coordination", "claims", "who", "cluster/who", "--kind", "election")[0]["held"] == []


def test_the_limit_of_a_semaphore_is_changed_and_who_did_it_is_shown(service: Running) -> None:
    who = ("--who", "ada", "--why", "one more machine")
    wanted = {"name": "pool/limit", "kind": "semaphore", "session": "ben", "ttl_ms": 60_000, "wait_s": 0.01}
    httpx.post(f"{service.url}/claims/acquire", json=wanted).raise_for_status()
    httpx.post(f"{service.url}/claims/acquire", json=wanted | {"session": "cleo", "permits": 3}).raise_for_status()
    shown = ("coordination", "claims", "who", "pool/limit", "--kind", "semaphore", "--url", service.url)
    assert "cleo waits until nobody has a permit, since it wants 3 in all\n" in ropewalk(*shown).stdout
    done = ropewalk("coordination", "limit", "pool/limit", "2", *who, "--url", service.url)
    assert done.stdout == "pool/limit has 2 permits\n"
    words = ropewalk(*shown).stdout.splitlines()
    assert words[0] == "2 permits, set by ada: one more machine"
    assert ["has it" in each for each in words[1:]] == [True, True]
    assert asked(service, "coordination", "limit", "pool/limit", "--remove", *who)[0]["permits"] is None
    assert ropewalk("coordination", "limit", "pool/limit", *who, "--url", service.url).returncode == 2
    assert (
        "has no limit to remove"
        in ropewalk("coordination", "limit", "pool/limit", "--remove", *who, "--url", service.url).stderr
    )


def test_a_command_is_needed(service: Running) -> None:
    ran = ropewalk("coordination", "lock", "jobs/none", "--url", service.url)
    assert (ran.returncode, "no command to run" in ran.stderr) == (2, True)
    ran = ropewalk("coordination", "semaphore", "jobs/none", "--url", service.url, "--", *PRINT_TOKEN)
    assert (ran.returncode, "--permits" in ran.stderr) == (2, True)


def test_a_lease_is_taken_renewed_and_ended(service: Running) -> None:
    [lease] = asked(service, "coordination", "lease", "jobs/lease", "--ttl", "60")
    [held] = httpx.get(f"{service.url}/claims", params={"name": "jobs/lease"}).json()["held"]
    assert (held["session"], held["token"]) == (lease["session"], lease["token"])
    busy = ropewalk("coordination", "lease", "jobs/lease", "--wait", "0", "--url", service.url)
    assert (busy.returncode, "'jobs/lease' is not free" in busy.stderr) == (75, True)
    [renewed] = asked(service, "coordination", "lease", "jobs/lease", "--renew", lease["session"])
    assert renewed["token"] == lease["token"]
    assert 50 < renewed["left_s"] <= 60
    assert asked(service, "coordination", "lease", "jobs/lease", "--end", lease["session"]) == []
    over = ropewalk("coordination", "lease", "jobs/lease", "--renew", lease["session"], "--url", service.url)
    assert (over.returncode, "It has ended, or was never opened" in over.stderr) == (1, True)


@contextmanager
def holding(service: Running, name: str) -> Iterator[subprocess.Popen[str]]:
    """`ropewalk coordination lock` with a command that runs until its input ends, once it runs."""
    program = "import sys; print('runs', flush=True); sys.stdin.read()"
    command = [
        sys.executable,
        "-m",
        "ropewalk",
        "coordination",
        "lock",
        name,
        "--ttl",
        "1",
        "--url",
        service.url,
        "--",
    ]
    command += [sys.executable, "-c", program]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "runs\n"
        yield process


def test_a_command_whose_session_is_lost_is_ended(service: Running) -> None:
    with holding(service, "jobs/lost") as process:
        [held] = httpx.get(f"{service.url}/claims", params={"name": "jobs/lost"}).json()["held"]
        httpx.post(f"{service.url}/sessions/end", json={"space": "jobs", "session": held["session"]})
        assert process.wait(timeout=20) == 75
        assert process.stderr is not None
        assert "is lost, and others may have its locks" in process.stderr.read()


def test_a_signal_ends_the_command_and_the_lock_is_free(service: Running) -> None:
    with holding(service, "jobs/stopped") as process:
        process.send_signal(signal.SIGTERM)
        assert process.wait(timeout=20) == 128 + signal.SIGTERM
    assert httpx.get(f"{service.url}/claims", params={"name": "jobs/stopped"}).json()["held"] == []


def test_permits_and_the_lead_are_held_the_same_way(service: Running) -> None:
    ran = ropewalk(
        "coordination", "semaphore", "pool/gpu", "--permits", "2", "--url", service.url, "--", *PRINT_TOKEN
    )
    assert ran.returncode == 0, ran.stderr
    script = f"{sys.executable} -m ropewalk coordination election leader cluster/primary --json --url {service.url}"
    led = ropewalk(
        "coordination",
        "election",
        "lead",
        "cluster/primary",
        "--value",
        "10.0.0.1",
        "--url",
        service.url,
        "--",
        *script.split(),
    )
    assert json.loads(led.stdout)["value"] == "10.0.0.1"
    nobody = ropewalk("coordination", "election", "leader", "cluster/primary", "--url", service.url)
    assert "Nobody leads 'cluster/primary'" in nobody.stderr


def test_the_lead_is_followed(service: Running) -> None:
    wanted = {"name": "cluster/other", "session": "ada", "kind": "election", "ttl_ms": 60_000, "value": "10.0.0.9"}
    httpx.post(f"{service.url}/claims/acquire", json=wanted).raise_for_status()
    [leader] = asked(service, "coordination", "election", "watch", "cluster/other", "--count", "1")
    assert (leader["what"], leader["value"]) == ("elected", "10.0.0.9")


def test_configuration_is_set_read_listed_and_followed(service: Running) -> None:
    [first] = asked(service, "coordination", "config", "set", "app/limit", "10", "--version", "0")
    again = ropewalk("coordination", "config", "set", "app/limit", "11", "--version", "0", "--url", service.url)
    assert again.returncode == 1
    assert f"The key's version is {first['version']}. You expected another version" in again.stderr
    never = ropewalk("coordination", "config", "set", "app/other", "11", "--version", "9", "--url", service.url)
    assert "The key's version is 0 (the key does not exist). You expected another version" in never.stderr
    assert asked(service, "coordination", "config", "get", "app/limit")[0]["value"] == "10"
    assert [each["name"] for each in asked(service, "coordination", "config", "list", "app/")] == ["app/limit"]
    [seen] = asked(service, "coordination", "config", "watch", "app/", "--count", "1")
    assert (seen["name"], seen["version"]) == ("app/limit", first["version"])
    asked(service, "coordination", "config", "delete", "app/limit", "--version", str(first["version"]))
    assert (
        "There is no key 'app/limit'"
        in ropewalk("coordination", "config", "get", "app/limit", "--url", service.url).stderr
    )


def test_claims_are_listed_and_followed(service: Running) -> None:
    wanted = {"name": "night/a", "session": "ada", "ttl_ms": 60_000}
    token = httpx.post(f"{service.url}/claims/acquire", json=wanted).json()["token"]
    [listed] = asked(service, "coordination", "claims", "list", "night/")
    assert (listed["name"], listed["claims"]["held"][0]["session"]) == ("night/a", "ada")
    words = ropewalk("coordination", "claims", "list", "night/", "--url", service.url).stdout
    assert words == f"night/a: ada has it (token {token})\n"
    words = ropewalk("coordination", "claims", "watch", "night/a", "--count", "1", "--url", service.url).stdout
    assert words == f"night/a: held by ada (token {token})\n"
    assert ropewalk("coordination", "claims", "who", "night/b", "--url", service.url).stdout == "nobody has it\n"


def test_counters_are_listed_and_followed(service: Running) -> None:
    asked(service, "coordination", "counter", "set", "visits/today", "3")
    assert asked(service, "coordination", "counter", "list", "visits/") == [{"name": "visits/today", "value": 3}]
    words = ropewalk("coordination", "counter", "watch", "visits/", "--count", "1", "--url", service.url).stdout
    assert words == "visits/today = 3\n"


def test_counters_are_added_to_and_set(service: Running) -> None:
    assert asked(service, "coordination", "counter", "add", "hits/today") == [{"name": "hits/today", "value": 1}]
    assert asked(service, "coordination", "counter", "add", "hits/today", "-5")[0]["value"] == -4
    assert asked(service, "coordination", "counter", "set", "hits/today", "7", "--expected", "-4")[0]["value"] == 7
    assert ropewalk("coordination", "counter", "get", "hits/today", "--url", service.url).stdout == "7\n"


def test_where_no_service_answers_the_error_says_so() -> None:
    ran = ropewalk("coordination", "counter", "get", "hits/today", "--url", "http://127.0.0.1:9")
    assert ran.returncode == 69
    assert "ropewalk up coordination" in ran.stderr
