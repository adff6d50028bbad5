"""Card numbers, secrets and what a service marks as private never leave the server."""

import pytest

from ropewalk.console.masking import is_secret, masked, masked_data, masked_text, without_cards
from ropewalk.coordination.private_fields import HIDDEN

CARD = "4111111111111111"


@pytest.mark.parametrize("text", [CARD, "4111 1111 1111 1111", "4111-1111-1111-1111", "378282246310005"])
def test_card_numbers_show_their_last_digits(text: str) -> None:
    assert masked_text(f"paid with {text}.") == f"paid with {HIDDEN} {text[-4:]}."


@pytest.mark.parametrize("text", ["4111111111111112", "1798083249076571220", "021000021", "a4111111111111111b"])
def test_other_numbers_are_shown(text: str) -> None:
    assert masked_text(text) == text


@pytest.mark.parametrize("name", ["password", "apiKey", "card-number", "access_token", "clientSecret", "CVV", "pan"])
def test_fields_with_secrets_are_known_by_their_names(name: str) -> None:
    assert is_secret(name)
    assert masked({name: "x"}) == {name: HIDDEN}


@pytest.mark.parametrize("name", ["name", "cardinality", "company", "spin", "key", "shipping"])
def test_other_fields_are_shown(name: str) -> None:
    assert masked({name: "x"}) == {name: "x"}


def test_what_a_service_marks_is_hidden_at_every_depth_and_nothing_stays_nothing() -> None:
    given = {"a": [{"iban": "DE1", "ssn": None}], "card": "", "number": int(CARD), "raw": b"123"}
    assert masked(given, {"iban"}) == {
        "a": [{"iban": HIDDEN, "ssn": None}], "card": "", "number": f"{HIDDEN} 1111", "raw": "3 bytes",
    }  # fmt: skip


def test_integer_ids_and_dates_stay_integers() -> None:
    dates = list(range(20270104000060, 20270104000070))
    given = {"numbers": [*dates, int(CARD) + 1], "id": int(CARD), "orderId": int(CARD)}
    assert masked(given) == given
    assert masked({"id": 7, "paid": int(CARD)}, {"id"}) == {"id": HIDDEN, "paid": f"{HIDDEN} 1111"}


def test_keys_of_any_type_are_shown_and_hide_what_is_secret() -> None:
    given = {b"password": "x", b"iban": "DE1", b"name": b"123", 7: 1.5, None: True}
    assert masked_data(given, {"iban"}) == {
        "password": HIDDEN, "iban": HIDDEN, "name": "3 bytes", "7": 1.5, "None": True,
    }  # fmt: skip


def test_a_value_that_is_nested_too_deep_or_too_long_is_cut() -> None:
    deep: object = "x"
    for _ in range(100):
        deep = [deep]
    assert "…" in str(masked(deep))
    assert len(str(masked("x" * 10_000))) < 5_000


def test_texts_of_any_answer_have_no_card_numbers() -> None:
    assert without_cards({"token": 7, "a": [CARD, 1]}) == {"token": 7, "a": [f"{HIDDEN} 1111", 1]}
