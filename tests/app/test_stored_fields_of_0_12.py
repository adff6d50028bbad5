"""The facts that release 0.12.0 added to an app's schema and journal keep their meaning.

stored/release-0.12.zlib has the logs of `desk` on 2027-01-01. Customer 42 has registered, and a run has gone on
although its first mail was reworded.
"""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import msgspec
import pytest
from pydantic import create_model

from ropewalk import App, Flow
from ropewalk.app.database.store.schema import TableReport, TableSchema, Unnormalized
from ropewalk.coordination.jobs.releases import Releases
from ropewalk.coordination.workflows.state import State
from ropewalk.coordination.workflows.timeline import is_acceptance
from ropewalk.errors import Rejected
from tests.app.database.rows.test_public_forms import public
from tests.app.database.transactions.test_cancelled_timers import load_sample
from tests.app.node.effects.journals import view

SAMPLE = "release-0.12.zlib"
START = datetime(2027, 1, 1, tzinfo=UTC)
WEEK = timedelta(days=7)


def desk(number=None, greeting="Hello"):
    app, mails = App("desk"), []
    customer = create_model("Customer", id=int, number=number or public(), email=str)
    customers = app.table(customer)
    by_email = customers.unique(name="by_email", key=lambda row: row.email.lower())

    @app.command
    def register(number: int, email: str) -> None:
        customers.add(customer(id=1, number=number, email=email))

    @app.query
    def number_of(email: str) -> int:
        return by_email.get(email).number

    def mail(text: str) -> None:
        mails.append(text)

    @app.workflow(reuse="never")
    async def welcome(flow: Flow) -> None:
        await flow.do(mail, greeting, key="first")
        await flow.sleep(60)
        await flow.sleep(WEEK)
        await flow.do(mail, "Bye")

    return SimpleNamespace(**locals())


def test_stored_rows_indexes_and_accepted_changes_open():
    with (d := desk()).app.test(now=START + timedelta(hours=1)) as test:
        load_sample(test, SAMPLE)
        assert d.number_of.call_sync("ada@example.org") == 42
        test.advance(WEEK)
        run = view(test, "welcome:7")
        assert (run.summary.state, d.mails, sum(map(is_acceptance, run.journal))) == (State.COMPLETED, ["Bye"], 1)


def test_the_stored_sample_of_a_serializer_refuses_another_form():
    other, message = desk(public(2_246_822_519)), "`number` of Customer is stored as its serializer's output"
    with other.app.test(now=START + timedelta(hours=1)) as test, pytest.raises(Rejected, match=message):
        load_sample(test, SAMPLE)


def test_the_stored_rows_that_validators_would_change_keep_their_names():
    table = b"\x84\xa6number\x01\xa3key\x90\xa6fields\x80\xacunnormalized"
    table += b"\x82\xa6reason\xa1r\xaaduplicates\x91\xc4\x01a"
    assert msgspec.msgpack.decode(table, type=TableSchema).unnormalized == Unnormalized("r", [b"a"])


def test_the_stored_checksums_of_programs_and_the_withheld_queues_keep_their_names():
    table = b"\x84\xa6number\x01\xa3key\x90\xa6fields\x80\xafvalidated_under\xc4\x01a"
    report = b"\x86\xaadefinition\xc4\x00\xa6epochs\x80\xa6stages\x80\xa7upgrade\xa0"
    report += b"\xachas_backfill\xc2\xadrebuilt_under\x81\xa1i\xc4\x01a"
    assert msgspec.msgpack.decode(table, type=TableSchema).validated_under == b"a"
    assert msgspec.msgpack.decode(report, type=TableReport).rebuilt_under == {"i": b"a"}
    assert msgspec.msgpack.decode(b"\x81\xa8withheld\x81\xa1w\x91\xa4mail", type=Releases).withheld == {"w": ["mail"]}
