"""The mirror of a moved table has its values in the form that SQLAlchemy gave them."""

from dataclasses import dataclass
from datetime import datetime
from enum import Enum

import msgspec
import pytest
import sqlalchemy as sa

from ropewalk import App
from ropewalk.app.data_tools.sql.changed_columns import changed_columns
from ropewalk.app.data_tools.sql.layout import ColumnType, SqlLayout, layout_of
from ropewalk.app.data_tools.sql.mirror import _State
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.state_machine.deploys.migrations import reconciled
from ropewalk.app.state_machine.followed_tables.messages import FollowState, SourceColumns
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.errors import Rejected
from tests.app.data_tools.link.test_starts import status
from tests.app.data_tools.sql.conftest import Billing, Target, selected
from tests.cli.running import running
from tests.support.waiting import until_sync


class State(Enum):
    FREE = "free"
    SOLD = "verkäuflich nicht"
    TAKEN = SOLD


class Tier(Enum):
    LOW = 1
    HIGH = 2


@dataclass
class Seat:
    tier: Tier
    native: State
    plain: State
    by_value: State
    several: list[State]
    at: datetime
    code: str
    cents: int
    score: float
    extra: dict | None
    unused: State | None = None


SEATS = sa.Table(
    "seats",
    sa.MetaData(),
    sa.Column("tier", sa.Enum(Tier), primary_key=True),
    sa.Column("native", sa.Enum(State)),
    sa.Column("plain", sa.Enum(State, native_enum=False)),
    sa.Column("by_value", sa.Enum(State, name="by_value", values_callable=lambda cls: [each.value for each in cls])),
    sa.Column("several", sa.ARRAY(sa.Enum(State))),
    sa.Column("at", sa.DateTime),
    sa.Column("code", sa.CHAR(4)),
    sa.Column("cents", sa.Integer),
    sa.Column("score", sa.REAL),
    sa.Column("extra", sa.JSON),
    sa.Column("unused", sa.Enum(State)),
)


def tickets(follows):
    app = App("tickets")
    seats = app.table(Seat, key="tier", follows=follows)

    @app.command
    def sell() -> None:
        del seats[Tier.LOW]
        seat = seats[Tier.HIGH]
        seat.native = seat.plain = seat.unused = State.SOLD
        seat.score, seat.cents = 1e-50, 2**31

    return app, sell


TICKETS, _ = tickets(None)


def test_reports_find_the_same_rows_in_the_mirror(team, tmp_path, caplog):
    with sa.create_engine(team.url.replace("://", "+psycopg://"), poolclass=sa.NullPool).begin() as connection:
        SEATS.metadata.create_all(connection)
        values = *[State.FREE] * 3, [*State], datetime.fromisoformat("2027-01-01T12:00"), "ab", 199, 0.3, None
        connection.execute(SEATS.insert(), [vars(Seat(tier, *values)) for tier in Tier])
    team("SET TimeZone = 'Asia/Tokyo'")
    with (app := team.link(tickets("seats")[0])).open(f"sqlite:{tmp_path}", link=team.url, partitions=2):
        # The first batch follows the copy.
        until_sync(lambda: team("SELECT batch FROM ropewalk_link_tickets.state") != [[0]], every_s=0.05)
        until_sync(lambda: not status(team, app).problems, every_s=0.05)
    app, sell = tickets(None)
    with app.open(f"sqlite:{tmp_path}", link=team.url, mirror=team.url):
        until_sync(lambda: team("SELECT to_regclass('seat')") != [[None]], every_s=0.05)
        report = "SELECT to_jsonb(t), code = 'ab', score > 0.3, sum(cents) OVER () / 100 FROM {} t ORDER BY 1"
        assert team(report.format("seat")) == team(report.format("seats"))
        sell.call_sync()
        until_sync(lambda: team("SELECT count(*) FROM seat") == [[1]], every_s=0.05)
    assert team("SELECT tier, native, plain, unused, score, cents FROM seat") == [
        ["HIGH", "SOLD", "SOLD", "SOLD", 0, 2**31]
    ]
    news = next(each for each in caplog.messages if "Check the reports" in each)
    assert {*news.split("`")[1::2]} == {"tier", "native", "by_value", "several", "extra", "unused"}


@pytest.mark.parametrize(
    ("condition", "refusal"),
    [
        ("native = 'SOLD'", "never 'SOLD'. Its values are 'free', 'verkäuflich nicht'."),
        ("s.plain not in ('free', 'FREE')", "never 'FREE'."),
        ("case unused when 'SOLD' then true end", "never 'SOLD'."),
        ("native <> 'x'", "never 'x'."),
    ],
)
def test_sql_refuses_a_text_that_an_enum_cannot_have(condition, refusal, own_seats):
    with pytest.raises(Rejected, match=refusal):
        selected(f"select count(*) from seat s where {condition}", mirror=own_seats)


def test_sql_accepts_ranges_and_the_values_of_an_enum(own_seats):
    condition = "native > '' and plain between 'a' and 'z' and native = 'free' and coalesce(unused, '') = ''"
    assert selected(f"select count(*) from seat where {condition} and tier in (1, '2')", mirror=own_seats) == [[0]]


@pytest.fixture(scope="module")
def own_seats(tmp_path_factory):
    with Billing(folder := tmp_path_factory.mktemp("seats")) as app:
        app.url = app.enter_context(running("serve", f"{__name__}:TICKETS", "--engine", f"sqlite:{folder}/d")).url
        app.mirror(target := Target(folder / "mirror.db"))
    return target.place


@pytest.mark.parametrize(
    ("has_names", "guess"),
    [({}, "values, such as 'free'"), ({"native": True}, "names, such as 'SOLD'"), ({"plain": True}, "")],
)
def test_the_mirror_says_when_it_guesses_an_enum_s_labels(has_names, guess):
    table = reconciled(Schema(), TICKETS.code, OrderedStore()).tables["Seat"]
    source = SourceColumns({"plain": "varchar", "code": "text"}, has_names)
    news = changed_columns("Seat", layout_of(table, (), with_private=False, source=source), source, table)
    assert (f"`plain` has its enum's {guess}. That is a guess" in news) if guess else not news


def test_the_stored_form_of_a_source_is_read():
    stored = (
        b"\x83\xa6source\xa1s\xa6prefix\xc4\x00\xa7columns\x82\xa5types\x81\xa1a\xa4text\xa9has_names\x81\xa1a\xc3"
    )
    assert msgspec.msgpack.decode(stored, type=FollowState).columns == SourceColumns({"a": "text"}, {"a": True})


def test_the_stored_forms_of_a_mirror_are_read():
    state = b'{"format":2,"app":"a","salt":"","sources":{"Seat":{"types":{"a":"text"},"has_names":{"a":true}}}}'
    assert msgspec.json.decode(state, type=_State).sources == {"Seat": SourceColumns({"a": "text"}, {"a": True})}
    stored = b'{"columns":{"b":"padded text"},"key":["b"],"omitted":[],"indexes":{},"enum_names":{"a":{"1":"LOW"}}}'
    layout = msgspec.json.decode(stored, type=SqlLayout)
    assert (layout.columns, layout.enum_names) == ({"b": ColumnType.PADDED_TEXT}, {"a": {"1": "LOW"}})
    stored = b'{"columns":{"a":"text"},"key":["a"],"omitted":[],"indexes":{},"choices":{"a":["free"]}}'
    assert msgspec.json.decode(stored, type=SqlLayout).choices == {"a": ["free"]}
    assert [*map(ColumnType, ["real", "32-bit integer"])] == [ColumnType.REAL, ColumnType.INTEGER_32]
