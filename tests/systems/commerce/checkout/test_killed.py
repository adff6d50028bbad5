"""`kill -9` at each record of a checkout, in a real process on SQLite: what is paid is sold, and nothing else."""

from http import HTTPStatus
from typing import Any

import pytest

from tests.support.killed import check_each_record_was_met, runs_of


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> list[dict[str, Any]]:
    return runs_of("tests.systems.commerce.checkout.killed_checkouts", tmp_path_factory.mktemp("killed"))


def test_the_process_was_killed_at_each_record_that_the_checkout_caused(runs: list[dict[str, Any]]) -> None:
    check_each_record_was_met(runs, records_least=12)


def test_whenever_it_was_units_orders_and_payments_agree(runs: list[dict[str, Any]]) -> None:
    for run in runs:
        assert run["at rest"] in ([0, 0, 0, 0], [1, 0, 1, 1]), run


def test_whoever_asks_again_under_the_same_key_is_charged_once(runs: list[dict[str, Any]]) -> None:
    for run in runs:
        assert run["told"] == HTTPStatus.OK, run
        assert run["in the end"] == [1, 0, 1, 1], run
