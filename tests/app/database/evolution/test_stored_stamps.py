"""Data of release 0.5.0, and the first data with stamps, get later migrations in every place."""

import tarfile
from pathlib import Path

import pytest

from ropewalk.app import Migration
from ropewalk.app.database.evolution.untyped_replies import check_prefix, prefix_in
from tests.app.database.evolution.sample import WRITTEN_NS, clock_from, shop
from tests.support.waiting import until_sync


def to_cents(amount: int):
    return {"amount": amount * 100}


# Release 0.5.0 recorded no enum's members in events, replies and finished runs.
@pytest.mark.parametrize(("sample", "states"), [("marks", "NEW PAID LOST"), ("stamps", "NEW VOID PAID")])
def test_a_stored_sample_is_migrated_in_every_place(sample, states, tmp_path, monkeypatch):
    with tarfile.open(Path(__file__).parents[2] / f"stored/{sample}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(tmp_path)
    monkeypatch.setattr("time.time_ns", clock_from(WRITTEN_NS + 1_200 * 10**9))
    migrations = [
        Migration(1, "Money", convert=to_cents),
        Migration(2, "Money", renamed={"amount": "cents"}),
    ]
    code = shop("cents", states, migrations=migrations)
    with code.app.open(f"sqlite:{tmp_path}", together=[code.mail]):
        until_sync(lambda: len(code.seen) == 8, every_s=0.02)
        code.seen["row"], code.seen["reply"] = code.load.call_sync(), code.place.using(key="k").call_sync()
        code.seen["job's result"] = code.echo.using(key="k").call_sync("earlier", code.seen["row"])
        code.seen["run's result"] = code.child.using(key="k").call_sync()
    assert code.seen == dict.fromkeys(code.seen, code.order(1, code.state.PAID, code.money(1_200)))


def test_a_stored_reply_names_the_class_inside_its_any():
    prefix = prefix_in(b'\t\t\t   \t  \t\t\t\t  \t{"x":{"amount":12}}')
    check_prefix(prefix, [Migration(1, "Order")])
    with pytest.raises(ValueError, match="can't reach the Money"):
        check_prefix(prefix, [Migration(1, "Money")])
