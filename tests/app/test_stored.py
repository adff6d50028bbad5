"""An app's stored data stays readable in later releases.

stored/bank.backup has a snapshot, and records after it, of `history`. stored/mail.backup has the schema of `mail`,
and one run each of its job and its workflow, with the key "k", a priority, and a delay of an hour.
stored/version-2.msgpack has the logs of a test in which the row (1, 30) was enqueued for a command and a job, and
then renamed and upgraded.
"""

import asyncio
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import msgspec
import pytest

from ropewalk import App, Flow, Refuse, open_engine
from ropewalk.app.database.store.keys import encode_key
from ropewalk.errors import Rejected
from ropewalk.runtime.backups.restore import read_backup, restore
from tests.app.bank import bank
from tests.app.state_machine.deploys.test_deploys import times_100, version

SAMPLE = Path(__file__).parent / "stored" / "bank.backup"
WRITTEN_NS = 1_798_761_600 * 10**9


async def history(b, name):
    """What was done for ada before the snapshot, and for ben after it. Each call has a key, so it can be repeated."""
    await b.register.using(key=f"register-{name}").call(name)
    email = await b.rename.using(key=f"rename-{name}").call(name)
    await b.pay.using(key=f"pay-{name}").call(name, "ada", Decimal("2.50"), 3_600, f"timer-{name}")
    with pytest.raises(Refuse, match="too_little"):
        await b.pay.using(key=f"refused-{name}").call(name, "ada", Decimal(8))
    return email


def test_a_stored_snapshot_and_log_keep_their_rows_indexes_replies_events_and_timers(tmp_path):
    async def main():
        b, url = bank("struct"), f"sqlite:{tmp_path}"
        engine = open_engine(url)
        [at] = (await restore(read_backup(SAMPLE), engine, on_part=len)).partitions.values()
        await engine.close()
        assert 1 < at.base < at.reached.position
        async with b.app.open(url, clock_ns=lambda: WRITTEN_NS + 7_200 * 10**9) as node:
            emails = [await history(b, name) for name in ("ada", "ben")]
            rows = [(row.id, row.email, row.balance) for row in (await b.ranking.call()).items]
            assert rows == [("ada", emails[0], Decimal("12.50")), ("ben", emails[1], Decimal("7.50"))]
            with pytest.raises(Refuse, match="unique index by_email"):
                await b.register.call("cy", emails[0])
            assert [each.event.subject for each in (await node.partitions[0].read_events(0)).events] == ["ada", "ben"]
            node.replicas[0].partition.machine.check()

    asyncio.run(main())


@dataclass
class Letter:
    to: str
    copies: int = 1


def mail(*, text=str):
    app = App("mail")

    @app.job
    async def send(letter: Letter, note: text | None = None) -> str:
        return f"{note} {letter.to}"

    @app.workflow
    async def campaign(flow: Flow, to: list[text]) -> list[str]:
        return [await flow.do(send, Letter(each), "hello", key=each) for each in to]

    return app, send, campaign


def test_the_stored_parameters_of_jobs_and_workflows_guard_their_stored_runs(tmp_path):
    async def main():
        url, clock_ns = f"sqlite:{tmp_path}", lambda: WRITTEN_NS + 7_200 * 10**9
        engine = open_engine(url)
        await restore(read_backup(SAMPLE.with_name("mail.backup")), engine, on_part=len)
        await engine.close()
        with pytest.raises(Rejected, match=r"job send wait, and may no longer fit.* workflow campaign wait, and may"):
            async with mail(text=int)[0].open(url, clock_ns=clock_ns):
                pass
        app, send, campaign = mail()
        async with app.open(url, clock_ns=clock_ns):
            assert await send.run_with_id("send:k").result() == "hi ada"
            assert await campaign.run_with_id("campaign:k").result() == ["hello ben"]

    asyncio.run(main())


def test_the_stored_history_of_schemas_and_the_stamps_of_waiting_rows_are_read():
    new = version(("x", int, 0), renamed={"w": "x"}, upgrade=times_100)
    with new.app.test(now=datetime(2027, 1, 1, tzinfo=UTC)) as test:
        test._logs = msgspec.msgpack.decode(SAMPLE.with_name("version-2.msgpack").read_bytes())
        test.restart()
        test.advance(hours=2)
        assert [*new.seen, *test.rows(new.table)] == [new.row(1, 3_000)] * 3
        assert [each.upgrades for each in test._partitions[0].machine.schema.history[:2]] == [{}, {"Row": 1}]


def test_the_bytes_of_keys_never_change():
    moment = datetime.combine(date(2027, 1, 1), time(12))
    values = [None, 0, 120, Decimal("-2.5"), "é\0", b"\0", date(2027, 1, 1), time(12), moment]
    values += [moment.replace(tzinfo=UTC), timedelta(seconds=1), UUID(int=1), (True,)]
    assert " ".join(encode_key(each).hex() for each in values) == (
        "01 11 1280000003313200 107ffffffecdcaff 20c3a900010000 2100010000 30000b4a8e 310000001e2cc31000 "
        "3200e32413fe22f000 3300e32413fe22f000 3412800000073100 4000000000000000000000000000000001 "
        "501280000001310000"
    )
