"""Values are read as first stored by stock 5, catalogue 3, shipments 3, arrivals 3, tracks 4 and media 6.

stored/0.5.0.msgpack adds commands, and values of payments 9 and clinical 6.
"""

from datetime import UTC, datetime
from pathlib import Path

import msgspec

from ropewalk.core import OrderedStore
from ropewalk.storage import BlobRef
from ropewalk.systems.clinical.machine.messages import Asked, Erase, Note
from ropewalk.systems.clinical.site.origins import content_checksum, origins_of
from ropewalk.systems.commerce.catalogue.messages import SetAvailability
from ropewalk.systems.commerce.catalogue.state import SoldOut
from ropewalk.systems.commerce.stock.messages import Owed
from ropewalk.systems.commerce.stock.state import Movements, OwedNote
from ropewalk.systems.logistics.arrivals.state import Trip
from ropewalk.systems.logistics.shipments.messages import ExpireShipments, Place, Shipment, UpgradeItems
from ropewalk.systems.logistics.shipments.state import RETURNED, Notations, Planned, Step, Upgrade
from ropewalk.systems.logistics.tracks.messages import SetAside, SetAsideMessage
from ropewalk.systems.media.messages import Feed, File, MediaList, PutFile, PutList
from ropewalk.systems.payments.banks.messages import OpenInstitution, SetDebitCap
from ropewalk.systems.payments.instant.messages import Take
from ropewalk.systems.payments.instant.record import Payment
from ropewalk.systems.payments.instant.rejections import Rejections
from ropewalk.systems.payments.instant.shared_uetrs import SharedUetrs
from ropewalk.systems.payments.processing.clearing_house import Course
from ropewalk.systems.payments.processing.cross_shard_messages import Closed
from ropewalk.systems.payments.processing.deliveries import Piece
from ropewalk.systems.payments.processing.messages import SendPart

PLACE = Place(1.0, 2.0, 3.0)
VALUES = (
    Movements(((7, -2),), 5),
    OwedNote(7, {"rose": (1, 2, 3, 4)}),
    SoldOut(),
    Notations(("urn:x",)),
    Upgrade("i/x"),
    Step(1, RETURNED, "e"),
    Planned(Shipment((), "van", PLACE, datetime(2026, 1, 1, tzinfo=UTC)), 9),
    Trip("van", PLACE, 1, departs_ms=2),
    SetAside("van", 1, 0.0, 0.0, "why", 2, "text"),
    File((), "ab12cd"),
    MediaList(2, (), feed=Feed("ab12cd", 3)),
)
STORED = bytes.fromhex(
    "9b93a16d919207fe0593a16f0781a4726f7365940102030491a16f82a474797065a94e6f746174696f6e73a46570637391a575726e3a78"
    "82a474797065a755706772616465a56166746572a3692f78930105a16583a474797065a7506c616e6e6564a8736869706d656e7484a465"
    "70637390a6646576696365a376616ea2746f83a36c6174cb3ff0000000000000a36c6f6ecb4000000000000000a66d6574726573cb4008"
    "000000000000a764657061727473d6ff6955b900aa6368616e6765645f6e73098ba474797065a174a6646576696365a376616ea2746f83"
    "a36c6174cb3ff0000000000000a36c6f6ecb4000000000000000a66d6574726573cb4008000000000000aa706c616e6e65645f6e7301a5"
    "7374617274c0a36e6f77c0a46d61646590aa617272697665645f6d73c0a866697273745f6d73c0a7636865636b6564c0aa646570617274"
    "735f6d730287a6646576696365a376616ea774696d655f6d7301a36c6174cb0000000000000000a36c6f6ecb0000000000000000a67265"
    "61736f6ea3776879ab72656365697665645f6d7302a76d657373616765a47465787483a474797065a446696c65a876657273696f6e7390"
    "a7656e636f646572a661623132636484a474797065a94d656469614c697374a87461726765745f7302a87365676d656e747390a4666565"
    "6492a661623132636403"
)


def test_stored_values_are_read_whole() -> None:
    assert msgspec.msgpack.decode(STORED, type=tuple[*map(type, VALUES)]) == VALUES


def sample(name):
    return msgspec.msgpack.decode((Path(__file__).parent / "stored" / "0.5.0.msgpack").read_bytes())[name]


def test_stored_commands_are_read_whole() -> None:
    commands = (
        OpenInstitution("991000122", "HARBOR", own_books=True, debit_cap_cents=5),
        SetDebitCap("991000122", debit_cap_cents=6),
        SendPart(b"upload", 0, b"101", bank="991000122"),
        Closed(1, 2, recipients=[3]),
        Owed(1, 2, inflow=3, moved=4),
        UpgradeItems(),
        ExpireShipments(("a",), days=7),
        SetAsideMessage("van", 1, reason="why", message="text"),
        Note(Asked("ada", "TREAT", "read"), 200, withheld=2),
        Erase(Asked("ada", "TREAT", "delete"), (), kept=("Patient/7",)),
    )
    assert msgspec.msgpack.decode(sample("commands"), type=tuple[*map(type, commands)]) == commands


def test_stored_availability_encoders_and_deliveries_are_read_whole() -> None:
    values = (
        SetAvailability({"rose": False}),
        PutFile("film", "1.ts", BlobRef("ab" * 32, 1, bytes(32)), encoder="ab12cd"),
        PutList("film", "a.m3u8", MediaList(2, ()), encoder="ab12cd"),
        Course(phase=1, recipients=[3]),
        Piece(bank=1, file=2, first_row=3, batches=4, entries=5, records=6, debit_cents=7, credit_cents=8),
    )
    assert msgspec.msgpack.decode(sample("others"), type=tuple[*map(type, values)]) == values


def test_a_stored_payment_with_a_shared_uetr_keeps_its_key_and_its_rejection() -> None:
    payment, key = (
        msgspec.msgpack.decode(sample("payment"), type=Payment),
        "5f0a7c52-3f0e-4d0c-9c7c-0d4f1f6b2a01/991000122",
    )
    (archive := OrderedStore()).put_all(sample("archive"))
    assert payment.key == msgspec.msgpack.decode(sample("take"), type=Take).key == key
    assert SharedUetrs(archive).keys_of(payment.transfer.uetr) == [key]
    assert Rejections(archive).reason_of(payment.transfer) == "AM04"


def test_a_stored_origin_names_its_source_and_shows_a_later_edit() -> None:
    patient = msgspec.json.decode(sample("patient"))
    [origin] = origins_of(patient)
    assert (origin.key, origin.age) == ("Patient/7", (1_798_761_600_000, 3))
    assert content_checksum(patient) == origin.checksum != content_checksum(patient | {"active": False})
