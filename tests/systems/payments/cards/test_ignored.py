"""An ignored field of a card message is reported if it would have changed something, and only then."""

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from ropewalk import open_engine, open_node
from ropewalk.systems.payments.cards.client import connected_cards
from ropewalk.systems.payments.cards.ignored import EFFECTS, ignored_fields, warning_words
from ropewalk.systems.payments.cards.server import Terms, serving_cards
from ropewalk.systems.payments.cards.specification import load_specification
from tests.systems.payments.cards.bank import KEY
from tests.systems.payments.cards.served import NOW_NS, message, open_bank, service


@pytest.mark.parametrize(
    ("message_type", "changes", "expected"),
    [
        ("0100", {"f6": "000000001000", "f51": "840", "f28": "D00000000", "f25": "06"}, ""),
        ("0100", {"f6": "000000000900", "f51": "978"}, "6 51"),
        ("0200", {"f3": "011000", "f28": "D00000250", "f102": "77"}, "3 28 102"),
        ("0200", {"f25": "06"}, "25"),
        ("0220", {"f25": "06", "f38": "123456"}, ""),
        ("0100", {"f25": "51"}, "25"),
        ("0100", {"f2": "4000", "f35": "4000=2912"}, ""),
        ("0100", {"f2": "4000", "f35": "4001=2912"}, "35"),
        ("0220", {"f95": f"{900:012}".ljust(42, "0")}, "95"),
        ("0420", {"f95": f"{900:012}{900:012}C00000000C00000000"}, ""),
    ],
)
def test_a_field_is_reported_if_it_matters(message_type: str, changes: dict[str, str], expected: str) -> None:
    assert ignored_fields(message(message_type, **changes)) == expected.split()


def test_the_warning_fits_field_44_and_cuts_no_number() -> None:
    assert warning_words(sorted(EFFECTS, key=int)) == "ignored 3 5 6 8 25 28 29"


@pytest.mark.parametrize(
    ("options", "longest", "words"), [({}, 25, None), ({"warns": True}, 25, "ignored 28"), ({"warns": True}, 8, None)]
)
def test_an_approval_names_an_ignored_fee_on_request_if_that_fits_and_the_operator_gets_a_notice(
    options: dict[str, Any], longest: int, words: str | None
) -> None:
    async def main() -> None:
        usual = load_specification()
        fields = {**usual.fields, "44": replace(usual.fields["44"], longest=longest)}
        terms = Terms(KEY, replace(usual, fields=fields))
        async with (
            open_node(service(), open_engine("memory:"), clock_ns=lambda: NOW_NS) as node,
            serving_cards(node, terms, port=0, **options) as address,
            connected_cards(*address, terms.specification) as client,
        ):
            await open_bank(node, cards=1)
            assert "44" not in await client.ask(message("0200"))
            answer = await client.ask(message("0200", f28="D00000250"))
            assert (answer["39"], answer.get("44"), {"11", "38"} <= answer.keys()) == ("00", words, True)
            [notice] = node.cluster.attention.report().notices
            assert (notice.kind, notice.subject) == ("ignored_elements", "ISO 8583 field 28")

    asyncio.run(main())
