"""Simulations of sites hold: nothing is lost, nothing comes before its causes, and in the end all sites are equal."""

import hmac
from typing import Any, cast

import pytest

from ropewalk.cli.proving.prove_workloads import run_seed
from ropewalk.core.event_feed import Feed
from ropewalk.net.security.certificates import Credentials, Signer
from ropewalk.replication.sites.authentication import SiteAuthenticator
from ropewalk.replication.sites.exchange import Exchange
from ropewalk.storage.indexes import event_history
from ropewalk.testing.simulation.sites import run_sites
from ropewalk.testing.verdict import Passed, Violation

SEEDS = 8


def test_sites_lose_nothing_and_agree_in_the_end() -> None:
    verdicts = [run_sites(seed) for seed in range(SEEDS)]
    assert [verdict for verdict in verdicts if isinstance(verdict, Violation)] == []
    held = [verdict for verdict in verdicts if isinstance(verdict, Passed)]
    assert all(verdict.acknowledged > 20 for verdict in held)
    assert sum(verdict.cut_off for verdict in held) > SEEDS
    assert sum(verdict.crashes for verdict in held) > SEEDS


def test_the_same_seed_gives_the_same_simulation() -> None:
    assert run_seed("sites", 3) == run_sites(3)


def test_sites_that_keep_few_changes_take_over_whole_states(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_history, "feed_with", lambda *_: Feed(count_max=5))
    monkeypatch.setattr("ropewalk.runtime.partition.replica.feed_with", lambda *_: Feed(count_max=5))
    assert [verdict for seed in range(4) if isinstance(verdict := run_sites(seed), Violation)] == []


class Signing:
    """Credentials whose signatures are the same in each run of a simulation."""

    revoked = ()

    def __init__(self, name: str) -> None:
        self.certificate = name.encode()

    def sign(self, message: bytes) -> bytes:
        return hmac.digest(self.certificate, message, "sha256")

    def signer(self, certificate: bytes, signature: bytes, message: bytes, **_: Any) -> Signer | None:
        return Signer(certificate.decode()) if signature == hmac.digest(certificate, message, "sha256") else None


def test_sites_that_sign_what_they_write_agree_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "ropewalk.testing.simulation.sites.Exchange",
        lambda service, site: Exchange(service, site, SiteAuthenticator(own=cast(Credentials, Signing(site)))),
    )
    assert [verdict for seed in range(4) if isinstance(verdict := run_sites(seed), Violation)] == []
