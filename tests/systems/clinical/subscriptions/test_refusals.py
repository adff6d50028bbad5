"""One refused record never stops a Subscription, and an endpoint that refuses all loses no version."""

import asyncio
from pathlib import Path

import pytest

from ropewalk.storage.urls import open_engine
from ropewalk.systems.clinical.fhir.validation import check
from tests.events.webhooks.receiver import TAKEN, Got, answer, receiving
from tests.support.waiting import until
from tests.systems.clinical.sites import observation, open_site
from tests.systems.clinical.subscriptions.hooks import ids_until, subscription, with_status
from tests.systems.clinical.test_arrivals import FORGETFUL, expire_feed
from tests.systems.clinical.test_large_files import upload

pytestmark = pytest.mark.anyio

NOTIFIER = "ropewalk.systems.clinical.subscriptions.notifier"


class Ward:
    """An endpoint that answers 403 for some patients, and keeps the ids and values that it accepts."""

    def __init__(self, *forbidden: str) -> None:
        self.forbidden = {*forbidden}
        self.accepted: list[tuple[str, int | None]] = []

    def answer(self, got: Got) -> bytes:
        if got.event["subject"]["reference"].removeprefix("Patient/") in self.forbidden:
            return answer(403)
        self.accepted.append((got.event["id"], got.event.get("valueInteger")))
        return TAKEN


async def test_other_patients_records_pass_forbidden_ones_which_arrive_once_they_are_allowed() -> None:
    ward = Ward("sam")
    async with receiving() as hook, open_site(subscriptions=True) as site:
        hook.answers = ward.answer
        await site.put(subscription(hook.url))
        for id_, value in [("sam", 1), ("sam-b", 1), ("sam", 2), ("rosa", 1), ("sam-c", 1), ("rosa", 2), ("rosa", 3)]:
            await site.put(observation(id_, about=id_[:4].strip("-"), valueInteger=value))
        await until(lambda: ("rosa", 3) in ward.accepted)
        assert ward.accepted == [("rosa", 1), ("rosa", 2), ("rosa", 3)]
        await with_status(site, "error")
        ward.forbidden.clear()
        await site.put(subscription(hook.url))
        await until(lambda: {("sam", 2), ("sam-b", 1), ("sam-c", 1)} <= {*ward.accepted})
        await with_status(site, "active")


async def test_an_endpoint_that_forbids_everything_later_gets_each_version_in_its_records_order() -> None:
    ward = Ward("sam", "rosa")
    written = [(about, value) for value in range(3) for about in ("sam", "rosa")]
    async with receiving() as hook, open_site(subscriptions=True) as site:
        hook.answers = ward.answer
        await site.put(subscription(hook.url))
        for about, value in written:
            await site.put(observation(about, about=about, valueInteger=value))
        await ids_until(hook, "rosa")
        assert "answered 403" in (await with_status(site, "error"))["error"]
        ward.forbidden.clear()
        await until(lambda: {*ward.accepted} == {*written})
        assert sorted(ward.accepted, key=lambda each: each[0]) == sorted(written)


async def test_a_second_outage_before_the_turn_of_the_accepted_probe_loses_no_version() -> None:
    ward, second_outage = Ward("sam", "rosa"), [answer(403)] * 3

    def recover_briefly(got: Got) -> bytes:
        if ("sam", 0) in ward.accepted and second_outage:
            return second_outage.pop()
        if got.event["id"] == "zoe":
            ward.forbidden.clear()
        return ward.answer(got)

    async with receiving() as hook, open_site(subscriptions=True) as site:
        hook.answers = recover_briefly
        await site.put(subscription(hook.url))
        for about, value in [("sam", 0), ("rosa", 0), ("sam", 1), ("sam", 2), ("zoe", 0)]:
            await site.put(observation(about, about=about, valueInteger=value))
        await until(lambda: {("rosa", 0), ("sam", 2)} <= {*ward.accepted})
    assert [value for about, value in ward.accepted if about == "sam"] == [0, 1, 2]


async def test_a_record_that_was_probed_in_an_outage_passes_a_forbidden_one_afterwards() -> None:
    ward = Ward("sam", "rosa")
    async with receiving() as hook, open_site(subscriptions=True) as site:
        hook.answers = ward.answer
        await site.put(subscription(hook.url))
        for about in ("sam", "rosa"):
            await site.put(observation(about, about=about))
        await ids_until(hook, "rosa")
        ward.forbidden.remove("rosa")
        await until(lambda: ward.accepted == [("rosa", None)])


async def test_a_record_passes_a_forbidden_one_in_a_gap_of_the_feed(tmp_path: Path) -> None:
    def start(subscriptions: bool):
        return open_site(engine=open_engine(f"sqlite:{tmp_path}"), subscriptions=subscriptions, kept=FORGETFUL)

    ward = Ward("a")
    async with receiving() as hook:
        hook.answers = ward.answer
        async with start(True) as site:
            await site.put(subscription(hook.url))
        async with start(False) as site:
            for about in "abc":
                await site.put(observation(about, about=about))
            await expire_feed(site)
        async with start(True) as site:
            await until(lambda: {("b", None), ("c", None)} <= {*ward.accepted})


async def test_large_files_are_tagged_and_any_number_of_them_lets_a_small_one_pass(monkeypatch) -> None:
    monkeypatch.setattr(f"{NOTIFIER}.REJECTED_MAX", 1)
    monkeypatch.setattr(f"{NOTIFIER}.CONFIRMED_REJECTED_MAX", 2)
    async with receiving() as hook, open_site(subscriptions=True) as site:
        hook.answers = lambda got: TAKEN if "data" in got.event else answer(422)
        await site.put(subscription(hook.url, criteria="Binary"))
        for number in range(4):
            await upload(site, id_=f"scan-{number}")
        await upload(site, b"first", id_="letter")
        await upload(site, b"second", id_="letter")
        await until(lambda: len({got.event["data"] for got in hook.got if "data" in got.event}) == 2)
        for got in hook.got:
            tags = [each["code"] for each in got.event["meta"].get("tag", ())]
            assert (tags, check(got.event)) == ([] if "data" in got.event else ["SUBSETTED"], [])
        assert "further large files" in (await with_status(site, "error"))["error"]
        accepted: set[str] = set()
        hook.answers = lambda got: accepted.add(got.event["id"]) or TAKEN
        await with_status(site, "active")
        assert accepted == {f"scan-{number}" for number in range(4)}


@pytest.mark.parametrize("status", [429, 503, 403])
async def test_retry_after_is_obeyed_until_the_subscription_is_updated(status: int) -> None:
    async with receiving() as busy, receiving() as idle, open_site(subscriptions=True) as site:
        busy.answers = lambda _: answer(status, "Retry-After: 3600")
        await site.put(subscription(busy.url))
        await site.put(observation("1"))
        await site.put(observation("2"))
        assert f"answered {status}" in (await with_status(site, "error"))["error"]
        await site.put(subscription(idle.url))
        assert (await ids_until(idle, "2"), len(busy.got)) == (["1", "2"], 1)


async def test_the_next_attempt_is_no_earlier_than_retry_after_says() -> None:
    def busy(_: Got) -> bytes:
        attempts_s.append(asyncio.get_running_loop().time())
        return answer(429, "Retry-After: 0.6")

    attempts_s: list[float] = []
    async with receiving() as hook, open_site(subscriptions=True) as site:
        hook.answers = busy
        await site.put(subscription(hook.url))
        await site.put(observation("1"))
        await until(lambda: len(attempts_s) >= 2)
    assert attempts_s[1] - attempts_s[0] > 0.59
