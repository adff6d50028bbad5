"""Callers share batches on the direct path, and each gets the response that it would get alone through ASGI."""

import asyncio
import re
import time
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec
import pytest

from ropewalk import open_engine
from ropewalk.access import AccessFolder, open_guarded_nodes
from ropewalk.access.authenticator import CachingGuard
from ropewalk.access.token_claims import LEEWAY_S
from ropewalk.app.node.router.node_server import serving_with_links
from ropewalk.app.node.router.server import open_router
from ropewalk.http.budgets import admit_together
from ropewalk.http.cors import ORIGINS
from ropewalk.http.protocol import direct_batches, direct_commands, direct_requests
from ropewalk.http.protocol.connections import ConnectionBounds
from ropewalk.http.protocol.direct_batches import DirectBatch
from ropewalk.runtime import extend
from ropewalk.runtime.calls import pipeline
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.access.issuer import open_issuer
from tests.access.secured import access_folder, bearer
from tests.app.node.router.routed import HERE, client_of
from tests.cli.running import running
from tests.http.test_connections import Client
from tests.http.wallets import app
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

pytestmark = pytest.mark.anyio

ALLOWED = "https://shop.example", "https://till.example"
PAGES = [
    {},
    {"sec-fetch-site": "same-origin"},
    *({"origin": each, "sec-fetch-site": "cross-site"} for each in (*ALLOWED, *ALLOWED, "https://other.example")),
    {"origin": "http://other.example"},
]
TRACES = [{}, *({"traceparent": f"00-{7:032x}-{1:016x}-{flags}"} for flags in ("00", "00", "00", "00", "01"))]
THROUGH_ASGI = {"if-match": "*"}
"""A header that means nothing to an app, and that the direct path leaves to the application."""

ONE_REQUEST_EACH = {"ROPEWALK_LIMITED_PERCENT": "1"}
METERED_RATE = 3


def encoded(function, arguments, headers, method="POST"):
    target = f"/{'commands' if function in app.code.commands else 'queries'}/{function}"
    if method == "GET":
        target, body = f"{target}?{urlencode(arguments)}", b""
    else:
        body = msgspec.json.encode(arguments)
        headers = {**headers, "content-length": len(body)}
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"{method} {target} HTTP/1.1\r\nHost: 127.0.0.1\r\n{lines}\r\n".encode() + body


class User(NamedTuple):
    """A caller with its own connection, and so always at the same worker."""

    owner: str
    credential: dict
    client: Client

    async def status(self):
        request = encoded("statement", {"owner": self.owner}, self.credential | THROUGH_ASGI)
        return (await self.client.ask(request)).status

    async def wait_for(self, status):
        async def has_status():
            return await self.status() == status

        await until(has_status, every_s=0.05)


class Site:
    """A served app. `nodes` are those in this process, whose rates refill only when the test says so."""

    def __init__(self, stack, url, admin, issuer, nodes):
        self._stack, self._url, self._admin, self._issuer, self.nodes = stack, url, admin, issuer, nodes
        self.now_s = 0.0
        for node in nodes:
            node.guard._now_s = lambda: self.now_s

    async def connect(self, owner, credential):
        return User(owner, credential, await self._stack.enter_async_context(client_of(self._url)))

    async def key(self, name, *roles, **rights):
        created = await self._admin.post("/access/keys", json={"name": name, "roles": roles, **rights})
        return await self.connect(name, bearer(created.json()["key"]))

    async def token(self, name, customer, **claims):
        return await self.connect(customer, self._issuer.bearer(sub=name, org=customer, roles=["client"], **claims))

    async def revoke(self, user):
        assert (await self._admin.post(f"/access/callers/key:{user.owner}/revoke")).is_success


@asynccontextmanager
async def site_of(shape, folder, monkeypatch):
    for name, value in ONE_REQUEST_EACH.items():
        monkeypatch.setenv(name, value)
    async with AsyncExitStack() as stack:
        issuer, nodes = await stack.enter_async_context(open_issuer()), []
        settings = issuer.settings('roles_claim = "roles"\nonly_claims = { customer = "org" }')
        access = access_folder(folder / "access", settings, tls="false")
        if shape == "workers":
            words = ["--workers", "2", "--partitions", "2", "--engine", f"sqlite:{folder / 'data'}"]
            words += ["--access", str(access / "node"), *(f"--allow-origin={each}" for each in ALLOWED)]
            url = stack.enter_context(running("serve", "tests.http.wallets:app", *words, environment={})).url
        else:
            service, shared = extend(app.service(), ORIGINS.to(frozenset(ALLOWED))), SharedMemory()
            for _ in range(2 if shape == "follower" else 1):
                engine = open_engine(f"sqlite:{folder / 'data'}") if shape == "leader" else shared.engine()
                opening = open_guarded_nodes([service], engine, access=access / "node", check=False)
                opened = await stack.enter_async_context(opening)
                nodes.append(opened[app.name])
            url = await stack.enter_async_context(serving_with_links(opened, **HERE, bounds=ConnectionBounds()))
        if shape == "router":
            url = await stack.enter_async_context(open_router([url], **HERE, access=AccessFolder(access / "node")))
        admin = httpx.AsyncClient(base_url=url, headers=bearer((access / "admin.key").read_text().strip()))
        yield Site(stack, url, await stack.enter_async_context(admin), issuer, nodes)


async def users_of(site):
    """Return callers of each kind. The last one's key is to be revoked."""
    throttled = await site.key("throttled", "client", rate=0.000_001)
    greedy = await site.key("greedy", "client", only={"customer": "greedy"})
    users = [
        # Two tenants have a user of one name.
        *[await site.token(name, customer) for name, customer in ("aA", "aB", "bA", "cC", "dD", "eE")],
        await site.key("shop", "client"),
        await site.key("worker", "client", "worker"),
        await site.key("olga", "operator"),
        await site.key("eve", "viewer"),
        await site.key("rated", "client", only={"customer": "rated"}, rate=1_000_000),
        await site.key("doomed", "client"),
    ]
    for each in (*users, greedy):
        await each.wait_for(200)
    await throttled.wait_for(429)

    async def has_used_its_budget():
        stream = await site.connect(greedy.owner, greedy.credential)
        headers = greedy.credential | {"accept": "text/event-stream"}
        stream.client.writer.write(encoded("statement", {"owner": "greedy"}, headers, "GET"))
        await stream.client.reader.readuntil(b"\r\n\r\n")
        return await greedy.status() == 429

    await until(has_used_its_budget)
    return [await site.connect("A", {}), await site.connect("A", bearer("rwk_wrong")), throttled, greedy, *users]


def random_call(random, user):
    """Return the function, arguments, headers and method of a call, and its idempotency key."""
    owner = user.owner if random.random() < 0.85 else "A"
    function, arguments = random.choice(
        [
            *[("stamp", {"owner": owner, "size": random.choice([1, 1, 1, 2, 5_000])})] * 4,
            *[("statement", {"owner": owner, "size": random.choice([1, 1, 5_000])})] * 3,
            ("deposit", {"owner": owner, "amount": random.choice([13, 13, -1, "many"])}),
            ("balance", {"owner": owner, "amount": random.choice([13, 13, -1, "many"])}),
            ("freeze", {}),
        ]
    )
    headers = user.credential | random.choice(PAGES) | random.choice(TRACES)
    # Ropewalk's own clients send a stamp, and get the details of a refusal that their roles allow.
    headers |= random.choice([{}, {"ropewalk-stamp": ""}]) | random.choice(
        [{}] * 7 + [{"ropewalk-priority": "critical"}]
    )
    method = "POST" if function in app.code.commands else random.choice(["GET", "POST"])
    return function, arguments, headers, method, random.choice(["", "one", "one", "two"])


def comparable(answer, ids):
    """Return a response without its date, position and wait. Its ids are numbered in the order of their first use."""
    token = answer.headers.get("ropewalk-token", "")
    body = re.sub(rb'"retry_after_s":[0-9.]+', b"", answer.body.replace(token.encode(), b""))
    body = re.sub(rb"[0-9a-f]{32}", lambda found: b"%d" % ids.setdefault(found[0], len(ids)), body)
    varying = "date", "content-length", "ropewalk-token", "retry-after"
    return answer.status, [(name, "" if name in varying else value) for name, value in answer.headers.items()], body


async def differences(site, seed, waves=16):
    """Send each wave of calls alone through ASGI, and then together. Return the differences, and all responses."""
    random, different, seen, ids = Random(seed), [], [], {"alone": {}, "together": {}}
    metered = []
    if site.nodes:
        first = await site.key("metered", "client", rate=METERED_RATE)
        metered = [await site.connect(first.owner, first.credential) for _ in range(METERED_RATE + 2)]
    users = await users_of(site)
    for wave in range(waves):
        if wave == waves // 2:
            await site.revoke(users[-1])
            await users[-1].wait_for(401)
            users.append(await site.token("late", "L", exp=int(time.time()) - LEEWAY_S + 2))
            await users[-1].wait_for(401)
        calls = [(user, *random_call(random, user)) for user in random.sample(users, len(users))]
        # An invalid request counts once too, although both paths see it.
        arguments = {"owner": "A", "size": random.choice([1, 5_000, "many"])}
        calls += [(user, "statement", arguments, user.credential, "POST", "") for user in metered]
        responses = {}
        for side in ids:
            site.now_s += 10
            asking = []
            for user, function, arguments, headers, method, key in calls:
                more = {"idempotency-key": f"{side}-{key}"} if key else {}
                more |= THROUGH_ASGI if side == "alone" else {}
                asking.append(user.client.ask(encoded(function, arguments, headers | more, method)))
            answers = [await each for each in asking] if side == "alone" else await asyncio.gather(*asking)
            found = [comparable(each, ids[side]) for each in answers]
            responses[side] = found[: len(users)] + sorted(found[len(users) :])
        different += [each for each in zip(calls, *responses.values(), strict=True) if each[1] != each[2]]
        seen += responses["together"]
    return different, seen


@pytest.fixture
def batches(monkeypatch):
    """List the callers of each batch."""
    callers, submit = [], DirectBatch.submit

    def counted(batch):
        callers.append({each.caller.key_space for each in batch.requests})
        return submit(batch)

    monkeypatch.setattr(DirectBatch, "submit", counted)
    return callers


@pytest.mark.second_tier
@pytest.mark.parametrize(("shape", "seed"), [("leader", 1), ("follower", 2), ("router", 3), ("workers", 4)])
async def test_each_caller_of_a_batch_gets_the_response_that_it_would_get_alone(
    shape, seed, tmp_path, monkeypatch, batches
):
    async with site_of(shape, tmp_path, monkeypatch) as site:
        different, seen = await differences(site, seed)
        await until(lambda: all(len(node.guard.open_requests) <= 1 for node in site.nodes))
    assert different == []
    bodies = b"".join(body for *_, body in seen)
    for expected in [
        "may_not",
        "not_signed_in",
        "foreign_page",
        "key_reused",
        "budget",
        "revoked",
        "expired",
        "refusal_class",
    ]:
        assert expected.encode() in bodies
    assert {status for status, *_ in seen} == {200, 401, 403, 409, 422, 429, 500}
    if site.nodes:
        assert max(map(len, batches)) >= 3
        assert {"key:metered", "key:rated\ncustomer=rated", "jwt:a\ncustomer=B"} <= set().union(*batches)


def _uncounted(guard, headers):
    known = _IDENTIFY_CACHED(guard, headers)
    return known and (known[0], None)


_IDENTIFY_CACHED = CachingGuard.identify_cached
PLANTED = {
    "page": (direct_requests, "foreign_page_problem", lambda *_: None),
    "rate": (CachingGuard, "identify_cached", _uncounted),
    "budget": (direct_commands, "admit_together", lambda scope, _, count: admit_together(scope, None, count)),
    "CORS of errors": (direct_batches, "add_cors_headers", lambda *_: None),
    "details": (direct_batches, "VERIFIED", "nobody"),
}


@pytest.mark.second_tier
@pytest.mark.parametrize("check", [*PLANTED, "owner"])
async def test_a_check_that_the_direct_path_lacks_is_reported(check, tmp_path, monkeypatch):
    if check == "owner":
        lenient = type("Lenient", (), {**vars(pipeline), "accept": lambda to, _, *call: to.parse(*call)})
        monkeypatch.setattr(direct_requests, "pipeline", lenient)
    else:
        monkeypatch.setattr(*PLANTED[check])
    async with site_of("router", tmp_path, monkeypatch) as site:
        different, _ = await differences(site, seed=3)
    assert different


@pytest.mark.second_tier
@pytest.mark.parametrize("shape", ["leader", "follower"])
async def test_a_revoked_key_ends_only_its_own_calls_of_a_batch(shape, tmp_path, monkeypatch, batches):
    async with site_of(shape, tmp_path, monkeypatch) as site, asyncio.TaskGroup() as tasks:
        users = [await site.key(name, "client", only={"customer": name}) for name in ("ada", "ben", "cy")]
        headers = {"origin": ALLOWED[0], "ropewalk-deadline": 100, **TRACES[1]}

        def deposit(user, owner=None):
            return user.client.ask(encoded("deposit", {"owner": owner or user.owner}, user.credential | headers))

        guard = site.nodes[-1].guard
        await guard._directory.confirm()
        balances = [msgspec.json.decode((await deposit(each)).body)["reply"][1] for each in users]
        leader = site.nodes[0].replicas[0]
        paused = leader.pause(for_s=600)
        await paused.began()
        ada, ben, cy = [tasks.create_task(deposit(each)) for each in users]
        await until(lambda: leader.waiting == 3)
        assert (balances, len(batches[-1])) == ([1, 1, 1], 3)
        await site.revoke(users[0])
        ended = await ada
        assert (ended.status, ended.headers["access-control-allow-origin"]) == (504, ALLOWED[0])
        assert ("key:ada is revoked" in ended.detail, ben.done(), cy.done()) == (True, False, False)
        await paused.end()
        replies = [msgspec.json.decode((await each).body)["reply"] for each in (ben, cy)]
        assert (replies, guard.open_requests, guard.before_review) == ([["key:ben", 2], ["key:cy", 2]], {}, set())
        if shape == "leader":
            assert msgspec.json.decode((await deposit(await site.key("shop", "client"), "ada")).body)["reply"][1] == 2


@pytest.mark.parametrize("shape", ["leader", "follower"])
async def test_a_query_does_not_see_the_context_variables_of_another_caller(shape, tmp_path, monkeypatch, batches):
    # On a busy machine, the batch would be cut short.
    monkeypatch.setattr("ropewalk.runtime.partition.local.monotonic", lambda: 0)
    async with site_of(shape, tmp_path, monkeypatch) as site:
        users = [await site.key(name, "client", only={"customer": name}) for name in ("ada", "ben", "cy")]

        async def have_shared_a_batch():
            # A request whose trace is recorded would leave the batch.
            requests = [encoded("customer", {"owner": each.owner}, each.credential | TRACES[1]) for each in users]
            asking = [each.client.ask(request) for each, request in zip(users, requests, strict=True)]
            answers = [msgspec.json.decode(each.body)["answer"] for each in await asyncio.gather(*asking)]
            assert answers == ["key:ada", "key:ben", "key:cy"]
            return len(users) in map(len, batches)

        await until(have_shared_a_batch)
