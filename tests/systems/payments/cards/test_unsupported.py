"""A request with a field that can be neither verified nor honoured is declined by its number, and moves nothing."""

import pytest
from msgspec.structs import replace

from ropewalk.errors import Rejected
from ropewalk.systems.payments.cards.client import connected_cards
from ropewalk.systems.payments.cards.server import Terms, serving_cards
from ropewalk.systems.payments.cards.specification import SPECIFICATIONS, load_specification, read_specification
from ropewalk.systems.payments.cards.unsupported import unsupported_field
from tests.support.attention import findings
from tests.systems.payments.cards.bank import KEY
from tests.systems.payments.cards.served import card_port, message, naming

PIN = "1A2B3C4D5E6F7081"


@pytest.mark.parametrize(
    ("message_type", "changes", "expected"),
    [
        ("0100", {"f52": PIN}, "52"),
        ("0201", {"f55": "9F26080101010101010101"}, "55"),
        ("0200", {"f64": "0" * 16}, "64"),
        ("0200", {"f128": PIN, "f67": "12"}, "67"),
        ("0220", {"f52": PIN, "f67": "12"}, None),
        ("0400", {"f55": "9F26"}, None),
        ("0100", {"f5": "000000000900", "f50": "978", "f51": "840", "f28": "D00000250", "f25": "06"}, None),
        ("0100", {"f6": "000000000900", "f51": "978"}, "51"),
        ("0200", {"f67": "01", "f103": "000"}, None),
        ("0200", {"f103": "77"}, "103"),
        ("0200", {"f25": "06"}, "25"),
        ("0200", {"f25": "06", "f38": "123456"}, None),
        ("0100", {"f25": "51"}, "25"),
        ("0100", {"f2": "4000", "f35": "4000=2912"}, None),
        ("0100", {"f2": "4000", "f35": ";4000=2912?"}, None),
        ("0100", {"f2": "4000", "f35": "4001=2912"}, "35"),
        ("0200", {"f73": "261125"}, None),
        ("0200", {"f73": "261225"}, "73"),
        ("0200", {"f95": f"{900:012}".ljust(42, "0")}, "95"),
    ],
)
def test_only_a_request_is_declined_and_only_for_a_field_that_matters(message_type, changes, expected) -> None:
    assert unsupported_field(message(message_type, **changes), verified=()) == expected


@pytest.mark.anyio
async def test_a_pin_is_declined_until_the_specification_says_that_it_is_verified() -> None:
    usual = load_specification()
    async with card_port() as (node, address), connected_cards(*address, usual) as client:
        request = message("0200", cents=1_000_00, f52=PIN)
        answer = await client.ask(request)
        assert (answer["39"], answer["44"]) == ("40", "can't verify field 52")
        async with (
            serving_cards(node, Terms(KEY, replace(usual, verified_fields=("52",))), port=0) as behind_module,
            connected_cards(*behind_module, usual) as checked,
        ):
            assert (await checked.ask(message("0200", f52=PIN, f64=PIN)))["44"] == "can't verify field 64"
            assert (await checked.ask(request))["39"] == "00"
        assert (await client.ask(message("0400", cents=1_000_00, f90=naming(request), f64=PIN)))["39"] == "00"


def test_only_security_fields_can_be_declared_verified() -> None:
    content = (SPECIFICATIONS / "1987-ascii.json").read_bytes().replace(b"{", b'{"verified_fields": ["67"],', 1)
    with pytest.raises(Rejected, match="verified_fields"):
        read_specification(content, path="mine.json")


@pytest.mark.anyio
@pytest.mark.parametrize(("rule", "codes"), [(True, "00 00 00"), (False, "00 51 00"), (None, "00 40 00")])
async def test_a_fee_is_billed_only_by_a_stated_rule(rule: bool | None, codes: str) -> None:
    specification, fee = replace(load_specification(), amount_includes_fee=rule), {"f28": "D99999999"}
    requests = message("0200", f28="C00000000"), message("0200", **fee), message("0220", **fee)
    async with (
        card_port() as (node, _),
        serving_cards(node, Terms(KEY, specification), port=0) as address,
        connected_cards(*address, specification) as client,
    ):
        assert [(await client.ask(each))["39"] for each in requests] == codes.split()
        assert ["amount_includes_fee" in each for each in findings(node, "card_fees")] == [True] * (rule is None)


def test_the_bundled_specifications_include_the_fee() -> None:
    assert {load_specification(each.stem).amount_includes_fee for each in SPECIFICATIONS.glob("*.json")} == {True}
