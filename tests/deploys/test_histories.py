"""A few generated histories of deploys, and planted bugs that they must find. `make prove` runs many more."""

import pytest

from ropewalk.app.database.store.schema import Schema
from ropewalk.coordination.jobs.releases import Releases
from tests.deploys.histories import DeployHistory


@pytest.mark.parametrize("seed", [26, 27])
def test_each_value_is_right_or_is_refused(seed):
    history = DeployHistory(seed)
    assert history.run() == [], f"Repeat it with: python -m tests.deploys --seed {seed}"
    assert history.totals["rollbacks"]
    assert history.totals["changed defaults"]
    assert history.totals["runs of other workers"]


@pytest.mark.parametrize(
    ("target", "bug", "violation"),
    [
        ("database.rows.definitions.StoredTable.unknown_fields", lambda *_: {}, " read "),
        ("database.rows.definitions.completer_of", lambda _: None, "The cards are"),
        ("callables.registry.Registry.is_newer", lambda *_: False, " ran "),
    ],
)
def test_a_planted_bug_is_found(target, bug, violation, monkeypatch):
    monkeypatch.setattr(f"ropewalk.app.{target}", bug)
    assert any(violation in each for each in DeployHistory(26).run())


def test_a_hotfix_that_counts_as_the_newest_release_is_found(monkeypatch):
    assert DeployHistory(82).run() == []
    monkeypatch.setattr(Schema, "last_leader", property(lambda schema: b"".join(schema.releases[-1:])))
    monkeypatch.setattr(Releases, "descend", lambda *_: None)
    assert any(" ran " in each for each in DeployHistory(82).run())
