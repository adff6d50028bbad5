"""The facts that release 0.13.0 added to an app's logs keep their meaning.

stored/release-0.13.zlib has the logs of `desk` after `history`.
"""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from pydantic import BaseModel

from ropewalk import App, Flow
from ropewalk.core.reply_store import ReplyStore
from tests.app.database.transactions.test_cancelled_timers import load_sample
from tests.app.test_secret_copies import dead_letters

START = datetime(2027, 1, 1, tzinfo=UTC)
DAY = timedelta(days=1)


class Patch(BaseModel):
    name: str = ""
    phone: str = ""


def desk():
    app, got = App("desk"), []

    @app.job(reuse="never")
    def remind(text: str) -> None:
        got.append(text)

    @app.workflow(reuse="never")
    async def review(flow: Flow) -> None:
        await flow.sleep(DAY)
        patch = await flow.wait("patch", timeout_s=0, type=Patch)
        await flow.do(remind, repr(patch and patch.model_dump(exclude_unset=True)))

    @app.schedule("0 2 1 1 *", tz="Europe/Berlin")
    @app.workflow(on_failure="stuck")
    async def close_year(flow: Flow, due: datetime) -> None:
        await flow.sleep(DAY)
        await flow.do(remind, str(due.tzinfo))

    @app.command
    def begin() -> None:
        for function, arguments in (remind.using(after=DAY), ["reminded"]), (review, []):
            for key in "7", f"{function.name}:7":
                function.using(key=key).enqueue(*arguments)
        review.answer("7", "patch", Patch(name="Ada"))
        review.cancel("review:7")
        remind.cancel("remind:7")

    return SimpleNamespace(**locals())


def history(d, test):
    d.begin.call_sync()
    test.advance(hours=2)


@pytest.mark.parametrize("is_stored", [True, False])
def test_unset_fields_zones_and_rivals_are_read(is_stored):
    with (d := desk()).app.test(now=START + timedelta(hours=2) * is_stored) as test:
        load_sample(test, "release-0.13.zlib") if is_stored else history(d, test)
        test.advance(2 * DAY)
        assert sorted(d.got) == ["Europe/Berlin", "None", "reminded", "reminded", "{'name': 'Ada'}"]
        assert dead_letters(test) == 4
        assert test._partitions[0].replies.earlier_until_ns == START.timestamp() * 10**9


@pytest.mark.parametrize(("parts", "until_ns"), [({"replies_earlier": b"\xcd\x03\xe8"}, 1_000), ({}, None)])
def test_a_snapshot_says_until_when_replies_may_have_earlier_ids(parts, until_ns):
    (replies := ReplyStore()).earlier_until_ns = 5
    replies.load(parts)
    assert replies.earlier_until_ns == until_ns
