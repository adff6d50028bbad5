"""Two sites write through cuts, kills of the sender and outages of the endpoint. SUBSCRIPTION_SEEDS adds seeds."""

import asyncio
import os
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest

from tests.cli.running import running
from tests.events.webhooks.receiver import CLOSED, TAKEN, Got, answer, receiving
from tests.support.waiting import until
from tests.systems.clinical.sites import Json, Site, consent, observation, open_site
from tests.systems.clinical.subscriptions.hooks import WHO, subscription
from tests.systems.clinical.test_sites import switched
from tests.systems.clinical.test_strong import caught_up

pytestmark = pytest.mark.anyio

SEEDS = int(os.environ.get("SUBSCRIPTION_SEEDS", "10"))
STEPS = ["write"] * 50 + ["link"] * 5 + ["outage"] * 4 + ["kill"] * 2 + ["deny"] * 2
PATIENTS = "abcde"


def version_of(resource: Json) -> tuple[str, str]:
    return resource["id"], resource["meta"]["versionId"]


class Endpoint:
    """A receiver that fails every fifth request, and all while it is down."""

    def __init__(self) -> None:
        self.is_down = False
        self.requests = 0
        self.accepted: set[tuple[str, str]] = set()

    def answer(self, got: Got) -> bytes:
        self.requests += 1
        if self.is_down or self.requests % 5 == 0:
            return CLOSED if self.requests % 2 else answer(503)
        self.accepted.add(version_of(got.event))
        return TAKEN


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.third_tier) for each in range(1, SEEDS))])
async def test_every_change_is_notified_and_none_that_a_consent_denies(seed: int, tmp_path: Path) -> None:
    random, endpoint = Random(seed), Endpoint()
    # The patient of each matching version that was written before any denial was sure to have reached north.
    allowed: dict[tuple[str, str], str] = {}
    denied_at: dict[str, str] = {}
    async with receiving() as hook, open_site("south", subscriptions=True) as south:
        hook.answers = endpoint.answer
        options = ("--site", "north", "--peer", south.url, "--engine", f"sqlite:{tmp_path}", "--subscriptions")
        with ExitStack() as process:

            async def kill_and_start() -> Site:
                await asyncio.to_thread(process.close)
                started = await asyncio.to_thread(process.enter_context, running("up", "clinical", *options))
                return Site(started.url, south.http)

            north, is_open = await kill_and_start(), True
            await caught_up(north, south)
            await north.put(subscription(hook.url), **WHO)
            for number, step in enumerate(["deny", *random.sample(STEPS, len(STEPS))]):
                name, site = random.choice([("north", north), ("south", south)])
                about = random.choice(PATIENTS)
                match step:
                    case "write":
                        code = random.choice(["8867-4"] * 4 + ["other"])
                        result = observation(f"{name}-{about}", about=about, code=code, valueInteger=number)
                        written = (await site.put(result)).json()
                        if code != "other" and denied_at.get(about) not in ("north", name):
                            allowed[version_of(written)] = about
                    case "deny" if about not in denied_at:
                        await site.put(consent(about, about=about, denies="Practitioner/17"))
                        denied_at[about] = name
                    case "link":
                        is_open = not is_open
                        await switched(south, "north", is_open=is_open)
                    case "outage":
                        endpoint.is_down = not endpoint.is_down
                    case "kill":
                        north = await kill_and_start()
            await switched(south, "north", is_open=True)
            await caught_up(north)
            last = version_of((await north.put(observation("last", about="z"))).json())
            await until(lambda: last in endpoint.accepted)

            required = {version for version, about in allowed.items() if about not in denied_at}
            sent = [version_of(each.event) for each in hook.got]
            assert required
            assert required <= endpoint.accepted
            assert {*sent} <= {*allowed, last}
            for id_ in {id_ for id_, _ in sent}:
                numbers = [int(version.split("-")[0]) for each, version in dict.fromkeys(sent) if each == id_]
                assert numbers == sorted(numbers)
                audited = await north.get(f"AuditEvent?agent=Practitioner/17&entity=Observation/{id_}&outcome=0")
                assert audited["total"] >= len(numbers)
