"""Users upgrade Ropewalk, Python and their libraries in one step, also after a crash."""

import json
import signal
import subprocess

import pytest

from benchmarks.harness.commits import LAST_RELEASE
from tests.app.state_machine.deploys import library
from tests.harness.requirements import require_release


@pytest.mark.second_tier
def test_an_app_that_was_killed_on_the_last_release_and_its_python_goes_on(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    command = [require_release(LAST_RELEASE).python, "-P", library.__file__]
    assert subprocess.call(command, timeout=240) == -signal.SIGKILL
    answers, before = json.loads((tmp_path / "answers.json").read_text()), library.effects()
    with library.app.open("sqlite:data") as node:
        assert library.contents.call_sync() == answers["contents"]
        assert library.titles.call_sync(answers["cursor"]).items == [1]
        assert library.keyed_calls() == answers["replies"]
        library.answer.call_sync("ready", library.LOAN)
        for key in "False", "True":
            assert library.reserve.run_with_key(key).result_sync(timeout_s=120) == library.LOAN
        assert library.remind.run_with_key("due").result_sync(timeout_s=120)
        assert library.held.call_sync() == 2
        assert not node.replicas[0].partition.machine.warnings
    assert len(before) == 8
    assert sorted(each.split()[:2] for each in library.effects()[8:]) == [*[["notify", "collected"]] * 2, ["remind"]]
