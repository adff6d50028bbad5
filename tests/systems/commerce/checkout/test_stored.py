"""Values are read as versions 2 to 5 of the shop stored them."""

from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from ropewalk.coordination.sagas.messages import ListSagas
from ropewalk.core import decode_value, encode_value
from ropewalk.storage import MemorySegmentStore
from ropewalk.systems.commerce.checkout.discounts import Redeeming, Uses
from ropewalk.systems.commerce.checkout.documents import Address, Buyer, Order, Progress
from ropewalk.systems.commerce.checkout.messages import FindOrders, GetLocalTax, PaymentRow, RefundRow
from ropewalk.systems.commerce.checkout.order_records import count_unsent
from ropewalk.systems.commerce.checkout.settings import Discount
from ropewalk.systems.commerce.checkout.state import (
    Count,
    HourStart,
    OrderKept,
    Unsent,
    Value,
    order_key,
    payment_key,
)
from ropewalk.systems.commerce.checkout.tax_index import LocalTax
from ropewalk.systems.commerce.service import commerce
from ropewalk.systems.commerce.unsent_units import CountUnsent
from tests.support.stored import replay

STORED = bytes.fromhex(
    "9487a4636f6465a54541524c59a474797065a56669786564a576616c756564a57469746c65a54561726c79a7656e64735f6174d6ff6b36"
    "ec80ac6d696e5f737562746f74616ccd1388a8757365735f6d61780282a474797065a475736573a5636f756e740282a474797065a97265"
    "6465656d696e67a5636f64657391a56561726c798aa474797065aa5061796d656e74526f77a66e756d62657201a26964a170ab63686563"
    "6b6f75745f6964a163a86f726465725f6964a16fa6616d6f756e74cd0384a768616e646c6572a0a863757272656e6379a0a57374617465"
    "a0a7726566756e64739187a26964a172a6616d6f756e74cd012ca377686fa3616461a3776879a4746f726ea5756e6974739192a46c695f"
    "3101a9726573746f636b65649192a3706f7401ab726566756e6465645f6174c0"
)
STORED_3 = bytes.fromhex(
    "9584a474797065a5636f756e74a87061796d656e747309ac696e64657865645f66726f6d04a4686f7572ce00077a1082a474797065a468"
    "6f7572a66e756d6265720482a474797065a6756e73656e74a66e756d6265720987a474797065a56f72646572a56f7264657288a26964a1"
    "6fab636865636b6f75745f6964a163ad7065726d616c696e6b5f75726ca0aa6c696e655f6974656d7390ab66756c66696c6c6d656e7482"
    "ac6578706563746174696f6e7390a66576656e747390a863757272656e6379a3555344a6746f74616c7390ab61646a7573746d656e7473"
    "90a56167656e74a0aa69735f7265766f6b6564c2ae7061796d656e745f6e756d62657200a5627579657281a5656d61696ca3614062a665"
    "7261736564c28ba474797065aa5061796d656e74526f77a66e756d62657209a26964a170ab636865636b6f75745f6964a163a86f726465"
    "725f6964a16fa6616d6f756e7401a768616e646c6572a0a863757272656e6379a0a57374617465a0a7726566756e64739188a26964a172"
    "a6616d6f756e7401a377686fa0a3776879a0a5756e69747390a9726573746f636b656490ab726566756e6465645f6174c0a87265747572"
    "6e65649192a26c6901a8626567756e5f6e7307"
)
STORED_4 = bytes.fromhex(
    "81bd6368616e6765642f303030303030303030303030303030303035302f3982a474797065a6756e73656e74a66e756d62657209"
)
VALUES = (
    Discount("EARLY", "fixed", 100, "Early", datetime(2027, 1, 1, tzinfo=UTC), 5000, 2),
    Uses(2),
    Redeeming(("early",)),
    PaymentRow(1, "p", "c", "o", 900, refunds=(RefundRow("r", 300, "ada", "torn", (("li_1", 1),), (("pot", 1),)),)),
)


def test_stored_values_are_read_whole() -> None:
    assert decode_value(STORED, tuple[Discount, Uses, Redeeming, PaymentRow]) == VALUES


def test_order_records_and_their_indexes_are_read_whole() -> None:
    assert decode_value(STORED_3, list[Value]) == [
        Count(9, 4, 490_000),
        HourStart(4),
        Unsent(9),
        OrderKept(Order("o", "c", "", (), Progress(()), "USD", ()), "", buyer=Buyer(email="a@b"), erased=False),
        PaymentRow(
            9, "p", "c", "o", 1, refunds=(RefundRow("r", 1, "", "", (), (), returned=(("li", 1),)),), begun_ns=7
        ),
    ]


def test_a_stored_checkout_and_refund_of_version_2_replay_their_unclear_answers() -> None:
    """The authorisation and the refund were first answered with "error 502"."""
    service = next(each for each in commerce.together() if each.name == "commerce-sagas")
    machine = service.machine(MemorySegmentStore(), service.places[0])
    replay(Path(__file__).parent / "stored" / "sagas-2.txt", machine)
    sagas = decode_value(machine.read(encode_value(ListSagas())), list[dict])
    assert [each["state"] for each in sagas] == ["completed"] * 2


def test_a_stocktake_finds_a_stored_change_only_if_it_counted_before() -> None:
    """The order of payment 9 changed at the time 50."""
    *_, order, payment = decode_value(STORED_3, list[Value])
    order = replace(order, payment_number=9)
    state = decode_value(STORED_4, dict[str, Value]) | {order_key("o"): order, payment_key(9): payment}
    assert [[*count_unsent(state, CountUnsent(0, counted_ns=at)).changed] for at in (9, 100)] == [["p"], []]


def test_a_stored_log_of_version_5_replays_with_its_tax() -> None:
    """A download for 1.50 with 19 % added was bought, and 1.00 were refunded."""
    machine = commerce.machine(MemorySegmentStore(), commerce.places[0])
    replay(Path(__file__).parent / "stored" / "version-5.txt", machine)
    [record] = decode_value(machine.read(encode_value(FindOrders())), dict)["items"]
    vat = {"title": "VAT", "percent": "19", "country": "DE", "region": "", "amount": 29}
    assert record["tax"]["lines"][0] == {"id": "li_1", "net": 150, "taxes": [vat]}
    assert [each["lines"] for each in record["tax"]["refunds"]] == [[[84, 16], [0]]]


def test_a_stored_log_of_version_6_replays_with_its_shares_of_shipping() -> None:
    """A rose at 19 % and a pot at an overriding 7 % were shipped for 5.00. The pot was refunded with its share."""
    machine = commerce.machine(MemorySegmentStore(), commerce.places[0])
    replay(Path(__file__).parent / "stored" / "version-6.txt", machine)
    [record] = decode_value(machine.read(encode_value(FindOrders())), dict)["items"]
    shares = [(each["shipping_of"], each["net"], each["taxes"][0]["amount"]) for each in record["tax"]["lines"][2:]]
    assert shares == [("li_1", 350, 67), ("li_2", 150, 11)]
    assert [each["lines"] for each in record["tax"]["refunds"]] == [[[0, 0], [1500, 105], [0, 0], [150, 11]]]


@pytest.mark.parametrize(("version", "titles"), [("6-districts", ["E1"]), ("7", [])])
def test_stored_settings_match_british_postcodes_by_their_own_version(version: str, titles: list[str]) -> None:
    """Each log has the settings with one rate, for the postcode `E1`."""
    machine = commerce.machine(MemorySegmentStore(), commerce.places[0])
    replay(Path(__file__).parent / "stored" / f"version-{version}.txt", machine)
    query = GetLocalTax(Address(address_country="GB", postal_code="E14 5AB"))
    assert [each.title for each in decode_value(machine.read(encode_value(query)), LocalTax).rates] == titles
