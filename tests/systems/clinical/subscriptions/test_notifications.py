"""What a Subscription sends, from which site, and what its resource shows."""

from base64 import b64decode
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from fhirclient.models.subscription import Subscription

from ropewalk import open_node
from ropewalk.core import decode_value
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.urls import open_engine
from ropewalk.systems.clinical.fhir.validation import check
from ropewalk.systems.clinical.limits import REJECTED_MAX
from ropewalk.systems.clinical.subscriptions import admission
from ropewalk.systems.clinical.subscriptions.registry import (
    NotifiedCursor,
    Register,
    Registration,
    registry_of,
    registry_service,
)
from tests.events.webhooks.receiver import TAKEN, Got, answer, receiving
from tests.support.waiting import until
from tests.systems.clinical.sites import WAIT, Json, consent, observation, open_site, patient
from tests.systems.clinical.subscriptions.hooks import SECRET, WHO, backported, ids_until, subscription, with_status
from tests.systems.clinical.test_arrivals import FORGETFUL, expire_feed
from tests.systems.clinical.test_several_nodes import drain
from tests.systems.clinical.test_sites import switched
from tests.systems.clinical.test_strong import caught_up

pytestmark = pytest.mark.anyio


async def test_a_match_is_put_with_a_payload_and_posted_without() -> None:
    async with receiving() as full, receiving() as empty, open_site(subscriptions=True) as site:
        await site.put(patient(link=[{"type": "replaces", "other": {"reference": "Patient/merged"}}]))
        await site.put(observation("before"))
        wish = subscription(f"{full.url}/?ward=3", criteria="Observation?patient=1")
        stored = (await site.put(wish, Idempotency_Key="k", **WHO)).json()
        assert (await site.put(wish, Idempotency_Key="k", **WHO)).json() == stored
        assert (Subscription(stored).status, stored["channel"]["header"]) == ("active", ["Authorization: ***"])
        entry = {
            "resource": subscription(empty.url, payload=""),
            "request": {"method": "POST", "url": "Subscription"},
        }
        await site.ask("POST", "/fhir", {"resourceType": "Bundle", "type": "transaction", "entry": [entry]})
        await site.ask("DELETE", "/fhir/Observation/before")
        await site.put(observation("other", about="2", code="x"))
        written = (await site.put(observation("new", about="merged"))).json()
        await until(lambda: full.got and empty.got)
        [put], [post] = full.got, empty.got
        assert (put.request_line, put.event) == ("PUT /hook/Observation/new?ward=3", written)
        assert (put.headers["authorization"], put.headers["content-type"]) == (SECRET, "application/fhir+json")
        assert (post.request_line, post.body, post.headers["authorization"]) == ("POST /hook", b"", SECRET)
        [audited] = (await site.get("AuditEvent?agent=Practitioner/17&patient=Patient/merged"))["entry"]
        assert b64decode(audited["resource"]["entity"][-1]["query"]).decode() == f"Subscription/s to {full.url}/"
        assert [check(each) for each in (stored, put.event, audited["resource"])] == [[], [], []]
        assert SECRET not in str(await site.get("_history"))


FILTER = {"_criteria": backported("filter-criteria", valueString="Observation?patient=1")}


def asking_for(content: str) -> Json:
    return {"_payload": backported("payload-content", valueCode=content)}


async def test_an_endpoint_gets_no_more_of_a_record_than_it_has_asked_for() -> None:
    async with receiving() as ids, receiving() as empty, receiving() as full, open_site(subscriptions=True) as site:
        for hook, content in ((ids, "id-only"), (empty, "empty"), (full, "full-resource")):
            assert "warning" not in (await site.put(subscription(hook.url, content, **asking_for(content)))).headers
        await site.put(observation("o", valueString="reactive"))
        await until(lambda: ids.got and empty.got and full.got)
        [notification] = ids.got
        status, focus = notification.event["entry"]
        assert (notification.request_line, check(notification.event)) == ("POST /hook", [])
        assert focus["fullUrl"] == f"{site.url}/fhir/Observation/o"
        assert status["resource"]["parameter"][-1]["part"][-1]["valueReference"] == {"reference": focus["fullUrl"]}
        assert [b"reactive" in each.got[0].body for each in (ids, empty, full)] == [False, False, True]


async def test_a_filter_that_an_earlier_release_has_accepted_holds_back_notifications_until_an_update(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admission, "checked_content", lambda _: "")
    async with receiving() as hook, open_site(subscriptions=True) as site:
        await site.put(subscription(hook.url) | FILTER)
        for each in (observation("other", about="2"), observation("own")):
            await site.put(each)
        assert "Put filters into `criteria`" in (await with_status(site, "error"))["error"]
        await site.put(subscription(hook.url, criteria="Observation?patient=1"))
        assert await ids_until(hook, "own") == ["own"]


@pytest.mark.parametrize("headers", [{}, {"Ropewalk_Import": "newer"}])
async def test_a_site_without_subscriptions_stores_no_secret_header(headers: dict[str, str]) -> None:
    async with open_site() as site:
        wish = subscription("https://ward.example", header=[f"Authorization: {SECRET}", SECRET]) | {"status": "off"}
        await site.put(wish, **headers)
        assert (await site.get("Subscription/s"))["channel"]["header"] == ["Authorization: ***", "***"]


async def test_a_failure_shows_and_what_waits_obeys_new_consents_and_erasures() -> None:
    async with receiving() as broken, receiving() as mended, open_site(subscriptions=True) as site:
        broken.answers = lambda _: answer(500)
        await site.put(subscription(broken.url), **WHO)
        for each in (observation("1"), observation("denied", about="2"), observation("erased"), observation("2")):
            await site.put(each)
        failing = await with_status(site, "error")
        assert ("answered 500" in failing["error"], check(failing)) == (True, [])
        await until(lambda: "fhir_subscription" in str(site.node.cluster.attention.report().notices), every_s=0.05)
        await site.put(consent(about="2", denies="Practitioner/17"))
        await site.ask("POST", "/fhir/Observation/erased/$expunge?expungeEverything=true")
        mended.answers = lambda _: answer(503)
        await site.put(failing | {"channel": subscription(mended.url)["channel"]}, **WHO)
        assert "answered 503" in (await with_status(site, "error"))["error"]
        mended.answers = lambda _: TAKEN
        assert await ids_until(mended, "2") == ["1", "2"]
        assert "error" not in await with_status(site, "active")
        assert [each["patient"] for each in (await site.ask("GET", "/audit/refusals")).json()] == ["Patient/2"]


async def test_a_rejected_record_lets_others_pass_and_is_retried_while_it_is_current(tmp_path: Path) -> None:
    def rejects_drafts(got: Got) -> bytes:
        return answer(422) if got.event["status"] == "preliminary" else TAKEN

    async with receiving() as strict, receiving() as mended:
        strict.answers = rejects_drafts
        async with open_site(engine=open_engine(f"sqlite:{tmp_path}"), subscriptions=True) as site:
            await site.put(subscription(strict.url), **WHO)
            for id_ in ("kept", "replaced", "denied", "erased"):
                await site.put(observation(id_, about=id_, status="preliminary"))
            await site.put(observation("next"))
            await ids_until(strict, "next")
            assert "rejected" in (await with_status(site, "error"))["error"]
            await site.put(observation("replaced", code="other"))
            await site.put(consent(about="denied", denies="Practitioner/17"))
            await site.ask("POST", "/fhir/Observation/erased/$expunge?expungeEverything=true")
        async with open_site(engine=open_engine(f"sqlite:{tmp_path}"), subscriptions=True) as site:
            await site.put(subscription(mended.url), **WHO)
            await site.put(observation("last"))
            assert {*await ids_until(mended, "last")} - {"next"} == {"kept", "last"}
            await with_status(site, "active")


@pytest.mark.second_tier
async def test_an_endpoint_that_rejects_everything_loses_nothing() -> None:
    ids = {str(each) for each in range(REJECTED_MAX + 2)}
    async with receiving() as broken, receiving() as mended, open_site(subscriptions=True) as site:
        broken.answers = lambda _: answer(400)
        await site.put(subscription(broken.url))
        for id_ in sorted(ids):
            await site.put(observation(id_))

        async def is_blocked() -> bool:
            return "answered 400" in (await site.get("Subscription/s")).get("error", "")

        await until(is_blocked, every_s=0.05)
        await site.put(subscription(mended.url))
        assert {*await ids_until(mended, max(ids))} == ids


async def test_erasing_the_record_that_an_endpoint_fails_on_lets_the_next_one_pass() -> None:
    async with receiving() as hook, open_site(subscriptions=True) as site:
        hook.answers = lambda got: answer(500) if got.event["id"] == "erased" else TAKEN
        await site.put(subscription(hook.url))
        for id_ in ("erased", "next"):
            await site.put(observation(id_))
        await with_status(site, "error")
        await site.ask("POST", "/fhir/Observation/erased/$expunge?expungeEverything=true")
        assert await ids_until(hook, "next") == ["erased", "next"]


async def test_only_the_creating_site_sends_and_any_site_can_stop_it() -> None:
    async with (
        receiving() as hook,
        open_site(subscriptions=True) as north,
        open_site("south", peers=[north.url], subscriptions=True) as south,
    ):
        await north.put(subscription(hook.url))
        await caught_up(south)
        assert "site north" in await south.refused(422, "PUT", "Subscription/s", subscription(hook.url))
        await switched(south, "north", is_open=False)
        await south.put(observation("1", status="cancelled"))
        await north.put(observation("1"))
        await switched(south, "north", is_open=True)
        await until(lambda: len(hook.got) >= 2)
        assert [each.event["status"] for each in hook.got] == ["final", "cancelled"]
        assert hook.got[1].event["meta"]["tag"][0]["code"] == "conflict"
        await south.put(subscription(hook.url) | {"status": "off"})
        await caught_up(north)
        await north.put(observation("while-off"))
        await north.ask("PATCH", "/fhir/Subscription/s", {"status": "requested"})
        await south.put(observation("2"))
        assert (await ids_until(hook, "2"), hook.got[-1].headers["authorization"]) == (["1", "2"], SECRET)
        assert SECRET not in str(await south.get("_history"))


async def test_changes_that_come_with_a_whole_state_are_notified() -> None:
    async with (
        receiving() as hook,
        open_site(kept=FORGETFUL) as north,
        open_site("south", peers=[north.url], subscriptions=True) as south,
    ):
        await north.put(observation("before"))
        await caught_up(south)
        await south.put(subscription(hook.url))
        await switched(south, "north", is_open=False)
        await north.put(observation("late"))
        await expire_feed(north)
        await switched(south, "north", is_open=True)
        await north.put(observation("next"))
        assert await ids_until(hook, "next") == ["late", "next"]


async def test_notifications_wait_through_a_start_without_the_option_and_an_expired_feed(tmp_path: Path) -> None:
    def start(subscriptions: bool):
        return open_site(engine=open_engine(f"sqlite:{tmp_path}"), subscriptions=subscriptions, kept=FORGETFUL)

    async with receiving() as hook:
        async with start(True) as site:
            await site.put(observation("0"))
            await site.put(subscription(hook.url))
        async with start(False) as site:
            assert "--subscriptions" in (await with_status(site, "error"))["error"]
            await site.put(observation("1"))
            await expire_feed(site)
        async with start(True) as site:
            assert await ids_until(hook, "1") == ["1"]
            await with_status(site, "active")
            await site.ask("DELETE", "/fhir/Subscription/s")

            async def is_forgotten() -> bool:
                return not (await registry_of(site.node).keys()).keys

            await until(is_forgotten)


async def test_another_node_of_the_site_sends_what_waits() -> None:
    shared = SharedMemory()
    async with receiving() as hook, open_site(engine=shared.engine(), subscriptions=True) as first:
        hook.answers = lambda _: answer(503)
        async with open_site(engine=shared.engine(), subscriptions=True) as second:
            await second.put(subscription(hook.url))
            await second.put(observation("1"))
            await with_status(second, "error")
            await drain(first.http, first.url, WAIT)
            hook.got.clear()
            hook.answers = lambda _: TAKEN
            await first.put(observation("2"))
            assert await ids_until(hook, "2") == ["1", "2"]


async def test_a_subscription_is_turned_off_at_its_end() -> None:
    async with receiving() as hook, open_site(subscriptions=True) as site:
        # On a slow machine, the first ends have passed before they are checked.
        for seconds in (0.3, 3, 30):
            wish = subscription(hook.url) | {"end": (datetime.now(UTC) + timedelta(seconds=seconds)).isoformat()}
            if (await site.http.put(f"{site.url}/fhir/Subscription/s", json=wish)).is_success:
                break
        assert (await with_status(site, "off"))["meta"]["versionId"].startswith("2-")


async def test_an_invalid_subscription_gets_its_element_s_error_and_changes_nothing() -> None:
    async with receiving() as hook, open_site(subscriptions=True) as site:
        criteria = ("Thing", "Patient?colour=red", "Patient?_sort=name", "Observation?patient.name=a", "AuditEvent")
        headers = ("no colon", "A: b\r\nC: d", "Host: x", "A: ***", "A: é")
        for element, wish in (
            *(("criteria", subscription(hook.url, criteria=each)) for each in criteria),
            *(("channel.header[0]", subscription(hook.url, header=[each])) for each in headers),
            *(("channel.endpoint", subscription(each)) for each in ("", "hook", hook.url.replace("//", "//a:b@"))),
            ("channel.header", subscription(hook.url, header=["A: " + "b" * 9_000])),
            ("channel.type", subscription(hook.url, type="email")),
            ("channel.payload", subscription(hook.url, payload="application/fhir+xml")),
            ("channel.payload.extension", subscription(hook.url, **asking_for("some"))),
            ("criteria.extension", subscription(hook.url) | FILTER),
            ("modifierExtension", subscription(hook.url) | {"modifierExtension": [{"url": "urn:a", "valueId": "b"}]}),
            ("end", subscription(hook.url) | {"end": "2020-01-01T00:00:00Z"}),
        ):
            [issue] = (await site.put(wish, status=422)).json()["issue"]
            assert issue["expression"] == [f"Subscription.{element}"]
        await site.put(subscription(hook.url), status=403, Ropewalk_Why="ETREAT")
        trial = await site.ask("POST", "/fhir/Subscription/$validate", subscription(hook.url))
        assert [each["severity"] for each in trial.json()["issue"]] == ["information"]
        assert not await site.keys("Subscription")
        assert not (await registry_of(site.node).keys()).keys


async def test_an_import_neither_starts_nor_stops_a_subscription() -> None:
    async with receiving() as hook, open_site(subscriptions=True) as site:
        exported = (await site.put(subscription(hook.url))).json()
        await site.put(exported, Ropewalk_Import="replace", status=208)
        await site.put(exported | {"id": "copy"}, Ropewalk_Import="newer")
        await site.put(subscription(hook.url, "foreign"), Ropewalk_Import="newer", status=422)
        assert await site.keys("Subscription?status=active") == ["Subscription/s"]


def test_a_stored_cursor_keeps_the_clock_of_its_rejected_files() -> None:
    stored = bytes.fromhex(
        "84a5616674657207a5636c6f636b81a56e6f72746805a872656a656374656490ab66696c65735f616674657281a56e6f72746802"
    )
    assert decode_value(stored, NotifiedCursor) == NotifiedCursor(7, {"north": 5}, files_after={"north": 2})


async def test_a_stored_registration_opens_and_the_registry_is_bounded() -> None:
    stored = decode_value((Path(__file__).parent / "registration-1.msgpack").read_bytes(), Registration)
    assert (stored.owner.name, stored.terms.criteria, stored.cursor) == (
        "key:ward",
        "Flag",
        NotifiedCursor(7, {"north": 5}),
    )
    async with open_node(registry_service("clinical.north"), open_engine("memory:")) as registry:
        replies = [await registry.call(Register(key, stored, 1, 2)) for key in ("a/1", "b/1", "a/2", "a/3", "a/1")]
        assert [each.value for each in replies] == [True, False, True, False, True]
