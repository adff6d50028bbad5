"""The key of a node is for its own user alone."""

import fcntl
import os
import shutil
import stat
from pathlib import Path

import pytest

from ropewalk.errors import Rejected
from ropewalk.net.security import local_key
from ropewalk.net.security.local_key import folder, kept_key, key_at
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.replicas.test_replicas import passed

URL = "http://127.0.0.1:8080"


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_key.tempfile, "tempdir", str(tmp_path))


def test_a_key_is_there_while_its_node_runs_and_for_nobody_else() -> None:
    with kept_key(URL, "secret"):
        assert key_at(URL) == (URL, "secret")
        assert [stat.S_IMODE(each.stat().st_mode) for each in (folder(), folder() / "8080.key")] == [0o700, 0o600]
    with pytest.raises(Rejected, match="no key for a node at port 8080"):
        key_at(URL)


def test_a_node_leaves_the_key_of_the_next_one_at_its_port() -> None:
    with kept_key(URL, "old"):
        (folder() / "8080.key").write_text("127.0.0.1 new")
    assert key_at(URL).key == "new"


def test_a_key_outlasts_the_cleaners_of_the_temporary_folder() -> None:
    async def main() -> None:
        with kept_key(URL, "secret"):
            for _ in range(2):
                descriptor = os.open(folder(), os.O_RDONLY)
                with pytest.raises(BlockingIOError):
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                os.close(descriptor)
                shutil.rmtree(folder())
                await passed(10)
                assert key_at(URL).key == "secret"
            shutil.rmtree(folder())
            folder().mkdir()
            os.chmod(folder(), 0o777)
            await passed(10)
            assert not list(folder().iterdir())

    run_virtual(main())


def test_a_folder_that_others_can_open_is_refused() -> None:
    folder().mkdir()
    os.chmod(folder(), 0o755)
    with pytest.raises(Rejected, match="is not safe"), kept_key(URL, "secret"):
        pass


@pytest.mark.parametrize(
    ("listens", "asked", "reached"),
    [
        ("127.0.0.1", "localhost", "127.0.0.1"),
        ("127.0.0.1", "[::1]", "127.0.0.1"),
        ("[::1]", "localhost", "[::1]"),
        ("0.0.0.0", "localhost", "127.0.0.1"),
        ("0.0.0.0", "0.0.0.0", "127.0.0.1"),
        ("[::]", "127.0.0.1", "[::1]"),
        ("0.0.0.0", "127.0.0.2", "127.0.0.2"),
        ("192.0.2.1", "192.0.2.1", "192.0.2.1"),
    ],
)
def test_a_key_goes_to_where_its_own_node_listens(listens: str, asked: str, reached: str) -> None:
    with kept_key(f"http://{listens}:8080", "secret"):
        assert key_at(f"http://{asked}:8080") == (f"http://{reached}:8080", "secret")


@pytest.mark.parametrize(
    ("listens", "asked"),
    [
        ("127.0.0.1", "127.0.0.2"),
        ("127.0.0.1", "example.org"),
        ("0.0.0.0", "203.0.113.7"),
        ("0.0.0.0", "example.org"),
        ("192.0.2.1", "127.0.0.1"),
    ],
)
def test_a_key_goes_to_no_other_address(listens: str, asked: str) -> None:
    with kept_key(f"http://{listens}:8080", "secret"), pytest.raises(Rejected, match=f"listens on {listens}, not on"):
        key_at(f"http://{asked}:8080")
