"""The most ordinary right program that comes near each guard of keys and indexes passes it."""

from dataclasses import make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest
import sqlmodel

from ropewalk import App, Refuse
from tests.app.database.constraints.test_rules import running

NOW = datetime(2027, 1, 1, tzinfo=UTC)


class Guest(sqlmodel.SQLModel, table=True):
    __tablename__ = "ordinary_guest"
    __table_args__ = (sqlmodel.CheckConstraint("nights >= 0"),)
    id: int | None = sqlmodel.Field(default=None, primary_key=True)
    email: str | None = sqlmodel.Field(default=None, unique=True, index=True)
    nights: int = 0
    host_id: int | None = sqlmodel.Field(default=None, foreign_key="ordinary_guest.id")


def test_a_sqlmodel_with_usual_constraints_needs_only_its_ids():
    guests = (app := App("hotel")).table(Guest)
    with running(app) as (test, run):
        run(lambda: guests.add(Guest(id=0)), lambda: guests.put(Guest(id=1, host_id=0)))
        for write in guests.add, guests.put:
            with pytest.raises(Refuse, match="The key `id` of this Guest is None"):
                run(lambda write=write: write(Guest(email="ada@example.org")))
        assert [each.id for each in test.rows(guests)] == [0, 1]


def test_a_row_that_is_stored_under_none_can_be_changed_and_given_an_id_but_not_replaced():
    (earlier := App("hotel")).table(Guest).definition.numbered_key = ()
    guests = (app := App("hotel")).table(Guest)

    @app.command
    def renumber(replaces: bool) -> None:
        guests[None].nights += 1
        guests.put(Guest(nights=9) if replaces else guests[None])
        guests.add(Guest(id=1, nights=guests[None].nights))
        del guests[None]

    with earlier.test() as test:
        test.put(type(guests)(earlier.code.tables["Guest"]), Guest(nights=2))
        test.restart(app)
        with pytest.raises(Refuse, match="is None"):
            renumber.call_sync(replaces=True)
        renumber.call_sync(replaces=False)
        assert [(each.id, each.nights) for each in test.rows(guests)] == [(1, 3)]


def test_an_index_takes_times_of_several_zones_and_none():
    row = make_dataclass("Visit", [("id", int), ("at", datetime | None)])
    by_time = (visits := (app := App("visits")).table(row)).index("at")
    times = [NOW.replace(tzinfo=ZoneInfo("America/Lima")), None, NOW]
    with running(app) as (_, run):
        for id_, at in enumerate(times):
            run(lambda id_=id_, at=at: visits.add(row(id_, at)))
        assert run(lambda: [each.id for each in by_time.find()]) == [1, 2, 0]


def test_a_lookup_by_uuid_finds_it_in_a_field_of_uuids_or_of_texts():
    row, id_ = make_dataclass("Token", [("id", UUID), ("text", str)]), uuid4()
    by_text = (tokens := (app := App("tokens")).table(row)).index("text")
    with running(app) as (_, run):
        run(lambda: tokens.add(row(id_, str(id_))))
        assert run(lambda: (str(id_) in tokens, by_text.find(id_).count())) == (True, 1)


def test_a_field_that_a_serializer_only_formats_is_indexed():
    class Contact(pydantic.BaseModel):
        id: int
        phone: Annotated[
            str,
            pydantic.AfterValidator(lambda text: text.replace(" ", "")),
            pydantic.PlainSerializer(lambda text: f"{text[:3]} {text[3:]}"),
        ]

    by_phone = (contacts := (app := App("contacts")).table(Contact)).unique("phone")
    with running(app) as (_, run):
        run(lambda: contacts.add(Contact(id=1, phone="030 1234567")))
        assert run(lambda: by_phone.get("0301234567").id) == 1


def test_a_decimal_field_takes_a_float_as_people_write_it():
    row = make_dataclass("Item", [("id", int), ("price", Decimal)])
    items = (app := App("shop")).table(row)
    with running(app) as (test, run):
        run(lambda: items.add(row(1, Decimal(1))), lambda: setattr(items[1], "price", round(19.99 * 1.19, 2)))
        assert test.rows(items) == [row(1, Decimal("23.79"))]
