"""Who takes part: finding accounts among many, and opening the same thing twice."""

import msgspec
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ropewalk.systems.payments.banks.directory import is_routing_number
from ropewalk.systems.payments.banks.index import AccountIndex, keys_of
from ropewalk.systems.payments.banks.limits import ACCOUNTS_OPENED_MAX
from ropewalk.systems.payments.banks.messages import Done, ListAccounts, NewAccount, OpenAccounts, OpenInstitution
from ropewalk.systems.payments.processing.messages import Refused
from ropewalk.systems.payments.rule_versions import NAMES_ARE_WHOLE
from tests.systems.payments.processing.town import HARBOR, MEADOW, Town

numbers = st.text("0189A-", min_size=1, max_size=17).map(str.encode)


@settings(deadline=None)
@given(st.lists(st.tuples(st.integers(0, 3), numbers), max_size=60, unique=True), st.integers(0, 60))
def test_an_account_is_found_by_its_institution_and_number(known: list[tuple[int, bytes]], split: int) -> None:
    index = AccountIndex()
    for part in (known[:split], known[split:]):
        if part:
            index.add(_keys(part))
    strangers = [(bank + 4, number) for bank, number in known]
    if known:
        assert index.find(_keys(known)).tolist() == list(range(len(known)))
        assert index.find(_keys(strangers)).tolist() == [-1] * len(known)


def test_the_index_grows() -> None:
    index = AccountIndex()
    accounts = [(number % 7, str(number).encode()) for number in range(5_000)]
    for first in range(0, len(accounts), 700):
        index.add(_keys(accounts[first : first + 700]))
    assert index.find(_keys(accounts)).tolist() == list(range(len(accounts)))


def _keys(accounts: list[tuple[int, bytes]]) -> np.ndarray:
    return keys_of(
        np.array([bank for bank, _ in accounts], "i4"), np.array([number for _, number in accounts], "S17")
    )


def test_a_routing_number_has_a_check_digit() -> None:
    assert is_routing_number("061000146")
    assert not is_routing_number("061000147")
    assert not is_routing_number("06100014")
    assert not is_routing_number("06100014x")


def test_accounts_are_opened_all_or_none() -> None:
    town = Town()
    town.do(OpenInstitution(HARBOR, "HARBOR"))
    good, stranger = NewAccount(HARBOR, "1"), NewAccount(MEADOW, "2")
    assert isinstance(town.do(OpenAccounts([good, stranger])), Refused)
    assert town.ask(ListAccounts()) == b"\x90"
    assert town.do(OpenAccounts([good])) == Done()
    assert town.do(OpenAccounts([good])) == Done(repeated=True)
    assert town.do(OpenAccounts([good, NewAccount(HARBOR, "2")])) == Done()


def test_an_account_is_not_opened_twice_in_one_command() -> None:
    town = Town()
    town.do(OpenInstitution(HARBOR, "HARBOR"))
    twice = [NewAccount(HARBOR, "1"), NewAccount(HARBOR, "1")]
    assert isinstance(town.do(OpenAccounts(twice)), Refused)


def test_a_command_opens_no_more_accounts_than_its_limit() -> None:
    town = Town()
    town.do(OpenInstitution(HARBOR, "HARBOR"))
    many = [NewAccount(HARBOR, str(number)) for number in range(ACCOUNTS_OPENED_MAX + 1)]
    assert isinstance(town.do(OpenAccounts(many)), Refused)
    assert town.do(OpenAccounts(many[:-1])) == Done()


LONG = "A VERY LONG NAME THAT HAS MORE THAN THIRTY-FIVE LETTERS"


def names(town: Town) -> list[str]:
    """The names of all accounts."""
    return [account["name"] for account in msgspec.msgpack.decode(town.ask(ListAccounts()))]


@pytest.mark.parametrize("name", [LONG, "\u0141UKASZ", "\u0410\u0414\u0410", "JOS\u00c9", "ADA\x00", ""])
def test_a_name_is_kept_whole_in_any_script(name: str) -> None:
    town = Town()
    town.do(OpenInstitution(HARBOR, "HARBOR"))
    opened = OpenAccounts([NewAccount(HARBOR, "1", "BOB"), NewAccount(HARBOR, "2", name)])
    assert town.do(opened) == Done()
    town.machine.load(town.machine.save().parts)
    assert names(town) == ["BOB", name]
    assert town.do(opened) == Done(repeated=True)
    other = town.do(OpenAccounts([NewAccount(HARBOR, "2", f"{name}S")]))
    assert isinstance(other, Refused)
    assert other.reason == "exists"


def test_an_account_that_is_opened_again_may_have_its_accents_in_another_form() -> None:
    town = Town()
    town.do(OpenInstitution(HARBOR, "HARBOR"))
    composed, taken_apart = "JOS\u00c9", "JOSE\u0301"
    for first, second in ((composed, taken_apart), (taken_apart, composed)):
        number = str(len(first))
        assert town.do(OpenAccounts([NewAccount(HARBOR, number, first)])) == Done()
        assert town.do(OpenAccounts([NewAccount(HARBOR, number, second)])) == Done(repeated=True)
    assert names(town) == [composed, taken_apart]


def test_a_refusal_to_open_an_account_again_says_what_differs() -> None:
    town = Town()
    town.do(OpenInstitution(HARBOR, "HARBOR"))
    town.do(OpenAccounts([NewAccount(HARBOR, "1", "ADA", overdraft=True)]))
    refused = town.do(OpenAccounts([NewAccount(HARBOR, "1", "ADA ", "savings")]))
    assert isinstance(refused, Refused)
    assert (
        refused.detail == "Account 1 is already open, with the name 'ADA' and the kind checking and overdraft true."
    )


def test_a_name_that_an_older_program_has_cut_is_made_whole_when_it_is_opened_again() -> None:
    town = Town()
    town.do(OpenInstitution(HARBOR, "HARBOR"))
    town.version = NAMES_ARE_WHOLE - 1
    town.do(OpenAccounts([NewAccount(HARBOR, "1", LONG)]))
    assert names(town) == [LONG[:35]]
    town.version = NAMES_ARE_WHOLE
    assert town.do(OpenAccounts([NewAccount(HARBOR, "1", LONG)])) == Done(repeated=True)
    assert names(town) == [LONG]
