"""`ropewalk verify` says what is known of a cluster's replicas, and its exit code agrees."""

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from ropewalk.cli.admin import cluster

EQUAL = {"a": "00", "b": "00"}


@pytest.mark.parametrize(
    ("found", "code", "state"),
    [
        ({"digests": EQUAL}, 0, "equal"),
        ({"digests": EQUAL, "unread": {"b": "It is still reading the log."}}, 75, "equal, log not checked"),
        ({"digests": EQUAL, "damaged": {"b": "Record 5 is missing."}}, 1, "DAMAGED: Record 5 is missing."),
        ({"digests": {"a": "00", "b": "01"}, "unread": {"b": "It is still reading the log."}}, 1, "DIFFERENT"),
    ],
)
def test_the_exit_code_is_0_only_if_all_is_known_to_be_right(
    found: dict[str, object], code: int, state: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    partition = {"log": "bank/0", "position": 9, "missing": {}, **found}

    @contextmanager
    def connected(_: str) -> Iterator[SimpleNamespace]:
        yield SimpleNamespace(get_slow=lambda *_: {"equal": code == 0, "partitions": [partition]})

    monkeypatch.setattr(cluster, "open_command_client", connected)
    done = CliRunner().invoke(cluster.verify, [])
    assert done.exit_code == code, done.output
    assert state in done.output
