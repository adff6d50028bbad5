"""Generated rows come back unchanged from `sql`, `export` and the mirrors, through `import` and `repair`."""

from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from tempfile import mkdtemp
from typing import Literal
from uuid import UUID, uuid4

import psycopg
import pytest
from hypothesis import HealthCheck, Phase, example, given, settings
from hypothesis import strategies as st

from ropewalk import App
from tests.app.data_tools.sql.conftest import Target
from tests.app.data_tools.test_export import run
from tests.cli.running import running


@dataclass
class Thing:
    id: str
    note: str | None = "blank"
    count: int | None = None
    price: Decimal | None = None
    ratio: float | None = None
    paid: bool | None = None
    size: Literal["1", "big"] = "big"
    day: date | None = None
    due: datetime | None = None
    naive: datetime | None = None
    opens: time | None = None
    took: timedelta | None = None
    uuid: UUID | None = None
    content: bytes | None = None
    tags: list[str] = field(default_factory=list)
    visits: dict[str, datetime] = field(default_factory=dict)


app = App("things")
things = app.table(Thing)


@app.command
def put(row: Thing) -> None:
    things.put(row)


@app.command
def reset(rows: list[Thing]) -> None:
    for each in all_things():
        del things[each.id]
    for each in rows:
        things.put(each)


@app.query
def all_things() -> list[Thing]:
    return list(things.all())


TRICKY = ["", " a ", "+49 30", "'=1", "007", "null", "\\.", "\\x00", 'a,"b"\r\n', "2027-01-05 09:00:00", "[1]"]
TEXTS = st.sampled_from(TRICKY) | st.text(st.characters(codec="utf-8", min_codepoint=1), max_size=8)
MOMENTS = st.datetimes(
    datetime.fromisoformat("0002-01-01"),
    datetime.fromisoformat("9998-01-01"),
    timezones=st.integers(-48, 56).map(lambda quarters: timezone(timedelta(minutes=15 * quarters))),
)
OPTIONAL = {
    "note": TEXTS,
    "count": st.integers(-(2**70), 2**70),
    "price": st.builds("{}e-{}".format, st.integers(-(10**30), 10**30), st.integers(0, 30)).map(Decimal),
    "ratio": st.floats(allow_nan=False, allow_infinity=False),
    "paid": st.booleans(),
    "day": st.dates(),
    "due": MOMENTS,
    "naive": st.datetimes(),
    "opens": st.times(),
    "took": st.timedeltas(),
    "uuid": st.uuids(),
    "content": st.binary(max_size=8),
}
THINGS = st.builds(
    Thing,
    id=TEXTS,
    size=st.sampled_from(["1", "big"]),
    tags=st.lists(TEXTS, max_size=2),
    visits=st.dictionaries(TEXTS, MOMENTS, max_size=2),
    **{name: values | st.none() for name, values in OPTIONAL.items()},
)
EXTREMES = [
    *(Thing(text, text, content=text.encode()) for text in TRICKY),
    Thing("large", None, 2**64 + 1, Decimal(10) / 3, 1e300, took=timedelta.max),
    Thing("small", None, -(2**63), Decimal("1.000"), 5e-324, took=-timedelta.resolution),
]


@pytest.fixture(scope="module")
def cli(tmp_path_factory):
    def cli(*words):
        done = run(*words, *() if "--mirror" in words else ("--url", server.url))
        assert done.exit_code == 0, (words, done.output[-1_000:])
        return done.stdout_bytes

    folder = tmp_path_factory.mktemp("things")
    with (
        pytest.MonkeyPatch.context() as patch,
        running("serve", f"{__name__}:app", "--engine", f"sqlite:{folder / 'data'}") as server,
        app.connect(server.url),
    ):
        patch.setenv("XDG_CACHE_HOME", str(folder))
        yield cli


def printed(cli, database, tool, folder):
    """Return the table as a tool prints it."""
    match tool.split():
        case ["sql", *options]:
            return cli("sql", "select * from Thing", *options)
        case ["export", kind, *options]:
            cli("export", "--format", kind, *options, "--output", folder / "export")
            return (folder / "export" / f"Thing.{kind}").read_bytes()
        case ["sqlite", *options]:
            cli("mirror", "--once", "--to", f"sqlite:{folder / 'mirror.db'}")
            return cli("sql", "select * from Thing", "--mirror", folder / "mirror.db", *options)
    cli("mirror", "--once", "--to", (target := Target.in_new_schema(database)).url)
    with psycopg.connect(target.url) as connection, connection.cursor() as cursor:
        cursor.execute("SET timezone = 'UTC'; CREATE TABLE exported (LIKE thing)")
        with cursor.copy("COPY exported FROM STDIN CSV HEADER") as copy:
            copy.write(printed(cli, database, "export csv --raw", folder))
        assert cursor.execute("TABLE thing EXCEPT TABLE exported").fetchall() == []
        with cursor.copy("COPY thing TO STDOUT CSV HEADER") as copy:
            return b"".join(map(bytes, copy))


@pytest.mark.parametrize(
    "tool",
    ["sql --json", "sql --csv --raw", "export jsonl", "export csv", "export csv --raw", "sqlite --json", "COPY"],
)
@settings(
    max_examples=3, deadline=None, phases=[Phase.explicit, Phase.generate], suppress_health_check=list(HealthCheck)
)
@example(rows=EXTREMES)
@given(rows=st.lists(THINGS, min_size=15, max_size=30, unique_by=lambda each: each.id))
def test_what_one_tool_prints_another_reads_unchanged(cli, database, tmp_path, tool, rows):
    reset.call_sync(rows)
    expected, folder = all_things.call_sync(), Path(mkdtemp(dir=tmp_path))
    if tool == "COPY":
        # The declaration doesn't say that this field has no zone, so its column is a timestamptz.
        expected = [replace(each, naive=each.naive and each.naive.replace(tzinfo=UTC)) for each in expected]
    file = folder / f"{uuid4()}.{'jsonl' if 'json' in tool else 'csv'}"
    file.write_bytes(printed(cli, database, tool, folder))
    options = ["--dialect", "postgresql"] * tool.endswith(("--raw", "COPY"))
    for reader in (
        ("import", "put", "--again"),
        ("repair", "Thing", "--reason", "a test", "--yes", "--overwrite", "--file"),
    ):
        reset.call_sync([Thing(each.id) for each in rows])
        cli(*reader, file, *options)
        assert all_things.call_sync() == expected, reader
