"""`ropewalk backup` and `ropewalk restore`: a service goes on elsewhere, and a file is whole or not there."""

import json
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest
from click.testing import CliRunner

from ropewalk.cli.main import main
from ropewalk.storage.transfer.backup_format import MAGIC
from tests.cli.answering import serving
from tests.cli.running import asked, ropewalk, running
from tests.support import patient_httpx as httpx

PURSES = [f"purse-{number}" for number in range(8)]


def fill(url: str) -> None:
    with httpx.Client(base_url=url) as http:
        for purse in PURSES:
            http.post("/commands/Fill", json={"purse": purse, "amount": 5}).raise_for_status()


def amounts(url: str) -> list[int]:
    with httpx.Client(base_url=url) as http:
        return [http.get(f"/state/{purse}").json()["value"] for purse in PURSES]


@pytest.fixture(scope="module")
def taken(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A backup of a service that ran."""
    file = tmp_path_factory.mktemp("taken") / "town.backup"
    with running("serve", "tests.cli.divided:TOWN") as server:
        fill(server.url)
        [told] = asked(server, "backup", str(file))
        assert told["services"] == {"town": 2}
        assert told["size_bytes"] == file.stat().st_size
        assert amounts(server.url) == [5] * 8
    return file


def test_a_service_goes_on_from_a_backup_of_another_engine(taken: Path, tmp_path: Path) -> None:
    folder = tmp_path / "new"
    done = ropewalk("restore", str(taken), "--engine", f"sqlite:{folder}")
    assert done.stdout.startswith(f"sqlite:{folder} has town (2 partitions) as of 20"), done.stderr
    with running("serve", "tests.cli.divided:TOWN", "--engine", f"sqlite:{folder}") as server:
        assert amounts(server.url) == [5] * 8


def test_a_service_goes_on_in_more_partitions(taken: Path, tmp_path: Path) -> None:
    folder = tmp_path / "new"
    words = ("tests.cli.divided:TOWN", "--partitions", "4", "--engine", f"sqlite:{folder}")
    done = ropewalk("restore", str(taken), *words)
    assert "Next: set partitions=4 in the code of town, and start it." in done.stdout, done.stderr
    with running("serve", "tests.cli.divided:TOWN_OF_FOUR", "--engine", f"sqlite:{folder}") as server:
        assert amounts(server.url) == [5] * 8


def test_coordination_is_known_by_its_name(tmp_path: Path) -> None:
    file, folder = tmp_path / "it.backup", tmp_path / "new"
    with running("up", "coordination", "--engine", "memory:") as server:
        asked(server, "coordination", "counter", "add", "visits", "3")
        assert asked(server, "backup", str(file))
    words = ("restore", str(file), "coordination", "--partitions", "3", "--engine", f"sqlite:{folder}")
    assert "Next: start it with --partitions 3." in ropewalk(*words).stdout
    with running("up", "coordination", "--engine", f"sqlite:{folder}", "--partitions", "3") as server:
        [told] = asked(server, "coordination", "counter", "add", "visits", "1")
        assert told["value"] == 4


def test_payments_go_on_in_more_shards(tmp_path: Path) -> None:
    file, folder = tmp_path / "it.backup", tmp_path / "new"
    accounts = [{"id": str(half << 64 | 1), "ledger": 1, "code": 1} for half in range(1, 9)]
    with running("up", "payments", "--engine", "memory:") as server:
        httpx.post(f"{server.url}/ledger/accounts", json=accounts).raise_for_status()
        assert asked(server, "backup", str(file))
    done = ropewalk("restore", str(file), "payments", "--partitions", "2", "--engine", f"sqlite:{folder}")
    assert "Next: start it with --partitions 2." in done.stdout, done.stderr
    with running("up", "payments", "--engine", f"sqlite:{folder}", "--partitions", "2") as server:
        listed = httpx.get(f"{server.url}/ledger/accounts").json()["items"]
    assert [account["id"] for account in listed] == [account["id"] for account in accounts]


def restore(*words: str) -> tuple[int, str]:
    result = CliRunner().invoke(main, ["restore", *words])
    return result.exit_code, result.output


def test_a_damaged_file_is_refused_with_the_place_and_nothing_is_made(taken: Path, tmp_path: Path) -> None:
    content = taken.read_bytes()
    damaged, folder = tmp_path / "damaged", tmp_path / "new"
    damaged.write_bytes(content[:-30] + bytes([content[-30] ^ 1]) + content[-29:])
    assert "is damaged between bytes " in restore(str(damaged), "--engine", f"sqlite:{folder}")[1]
    damaged.write_bytes(content[:-5])
    code, output = restore(str(damaged), "--engine", f"sqlite:{folder}")
    assert (code, f"is cut off: it ends at byte {len(content) - 5:,}" in output) == (1, True)
    assert not folder.exists()


def test_a_folder_with_data_is_left_as_it_is(taken: Path, tmp_path: Path) -> None:
    engine = f"sqlite:{tmp_path / 'new'}"
    assert restore(str(taken), "--engine", engine)[0] == 0
    before = sorted(tmp_path.rglob("*"))
    code, output = restore(str(taken), "--engine", engine)
    assert (code, "The engine already has data of town. Nothing was changed." in output) == (1, True)
    assert sorted(tmp_path.rglob("*")) == before


def test_a_restore_that_fails_leaves_nothing_behind(
    taken: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object, **__: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("ropewalk.runtime.backups.restore.copy_snapshot", fail)
    (tmp_path / "notes.txt").write_text("mine")
    for folder in (tmp_path, tmp_path / "new"):
        code, output = restore(str(taken), "--engine", f"sqlite:{folder}")
        assert (code, "No space left on device" in output) == (1, True)
    assert [path.name for path in tmp_path.iterdir()] == ["notes.txt"]


def test_what_does_not_fit_together_is_a_usage_error(taken: Path) -> None:
    for words in (["--partitions", "4"], ["tests.cli.divided:TOWN"]):
        code, output = restore(str(taken), *words, "--engine", "sqlite:x")
        assert (code, "Use MODULE:SERVICE and --partitions together" in output) == (2, True)
    assert restore(str(taken), "--engine", "memory:")[0] == 2


@pytest.mark.parametrize(
    ("system", "reason"),
    [
        ("commerce", "The backup has town, but the program has catalogue, commerce"),
        ("clinical", "clinical always has one partition"),
        ("media", "media always has one partition"),
        ("logistics", "tracks and places can only be divided together, but the data has town"),
    ],
)
def test_what_can_not_be_divided_is_refused_with_the_reason(
    system: str, reason: str, taken: Path, tmp_path: Path
) -> None:
    code, output = restore(str(taken), system, "--partitions", "4", "--engine", f"sqlite:{tmp_path / 'x'}")
    assert code != 0
    assert reason in " ".join(output.split())
    assert not (tmp_path / "x").exists()


def answering(content: bytes, *, size: int) -> type[BaseHTTPRequestHandler]:
    """Answers with some bytes, and says that there are more or fewer."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.send_response(200)
            self.send_header("Content-Type", "application/octet-stream")
            self.send_header("Content-Length", str(size))
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, *_: object) -> None:
            pass

    return Handler


@pytest.mark.parametrize(("earlier", "is_replaced"), [(b"", True), (MAGIC + b"old", True), (b"PGDMP", False)])
def test_a_backup_replaces_no_other_kind_of_file(taken: Path, tmp_path: Path, earlier, is_replaced) -> None:
    file, content = tmp_path / "precious.dump", taken.read_bytes()
    file.write_bytes(earlier)
    with serving(answering(content, size=len(content))) as url:
        result = CliRunner().invoke(main, ["backup", str(file), "--url", url])
    assert (result.exit_code, file.read_bytes()) == ((0, content) if is_replaced else (1, earlier)), result.output
    assert ("is not a Ropewalk backup" in result.output) != is_replaced


def test_a_backup_that_breaks_off_leaves_the_earlier_one(taken: Path, tmp_path: Path) -> None:
    file, content = tmp_path / "town.backup", taken.read_bytes()
    file.write_bytes(MAGIC + b"the earlier one")
    for size, why in ((len(content) - 5, "is cut off"), (len(content), "broke before the answer came")):
        with serving(answering(content[:-5], size=size)) as url:
            result = CliRunner().invoke(main, ["backup", str(file), "--url", url])
        assert (result.exit_code, why in result.output) == (75, True), result.output
        assert file.read_bytes() == MAGIC + b"the earlier one"
        assert [path.name for path in tmp_path.iterdir()] == ["town.backup"]
    # Nobody is there any more.
    result = CliRunner().invoke(main, ["backup", str(file), "--url", url])
    assert (result.exit_code, "No service answers at" in result.output) == (69, True)
    assert "(Connection refused)" in result.output


def test_a_file_that_can_not_be_made_is_told_in_words(taken: Path, tmp_path: Path) -> None:
    missing = tmp_path / "missing"
    with serving(answering(taken.read_bytes(), size=taken.stat().st_size)) as url:
        result = CliRunner().invoke(main, ["backup", str(missing / "town.backup"), "--url", url])
    told = f"Error: No such file or directory: '{missing}'. {missing / 'town.backup'} was not written."
    assert (result.exit_code, result.output.strip()) == (1, told)


def test_json_says_what_was_restored(taken: Path, tmp_path: Path) -> None:
    code, output = restore(str(taken), "--engine", f"sqlite:{tmp_path / 'new'}", "--json")
    assert (code, json.loads(output)["services"]) == (0, {"town": 2})
