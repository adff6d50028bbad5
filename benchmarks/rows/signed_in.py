"""Signed-in browsers: each user has a signed token, a browser's headers and an unsampled `traceparent`.

`run` compares `ropewalk serve` with FastAPI and PostgreSQL. The other rows compare such callers with a backend that
sends bare requests with one token, at each of the other entrances.
"""

import asyncio
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from benchmarks.measures import PROCESSOR, Measure, Result, Setting
from benchmarks.rows.apps import PEER, UVICORN, credits_database
from benchmarks.rows.scaling import running_cluster
from benchmarks.servers.processes import children_of, processor_s
from benchmarks.servers.serving import Served, served
from benchmarks.signed_in.login import ORIGIN
from benchmarks.signed_in.provider import Provider, running_provider
from ropewalk.access import create_access_folders

_USERS: Final = 2_000
_TLS_ROUND_S: Final = 4
"""The shortest round with TLS, since each begins with 64 handshakes."""

_APP: Final = "benchmarks.signed_in.wallets:app"


class _Call(NamedTuple):
    """A request with the fields of `browsers.lua`, and a text that its response must have."""

    path: str
    answer: str
    body: str = ""


_CALLS: Final = {
    "a read": _Call("/queries/customer?id=c{user}", '@example.org","balance"'),
    "a command": _Call("/commands/move", "null", '{"source":"c{user}","target":"c{other}","amount":"1.50"}'),
}
_LIMITS: Final = {"a read": (3.5, 6), "a command": (3, 5)}
"""The required multiple of the peer's processor time, and the aim."""


class _Callers(NamedTuple):
    """A file of tokens, and the origin of the callers' page. A backend has none."""

    tokens: Path
    users: int
    origin: str = ""


class _Cost(NamedTuple):
    per_second: float
    processor_us: float


def run(setting: Setting) -> Result:
    """Measure reads and commands of `ropewalk serve` and of its peer, both as behind a proxy."""
    with running_provider() as provider, credits_database(setting.folder) as database, ExitStack() as stack:
        browsers, _ = _callers(setting, provider)
        postgresql = int(next(setting.folder.rglob("postmaster.pid")).read_text().split()[0])
        ours = stack.enter_context(_serve(setting, provider, tls=False))
        _prepare(ours, provider)
        sides = {"ours": partial(_load, setting, ours, browsers, [ours.process.pid])}
        for workers in 1, 2:
            command = [*UVICORN, "benchmarks.signed_in.wallets_postgresql:api", "--workers", workers]
            peer = stack.enter_context(served(command, env=database | _login_variables(provider)))
            _check_login(peer, provider)
            sides[f"{workers} workers"] = partial(_load, setting, peer, browsers, [peer.process.pid, postgresql])
        measures = []
        for what, call in _CALLS.items():
            own, *peers = _in_turn(setting, what, sides, call)
            peer_us, peer_rate = min(each.processor_us for each in peers), max(each.per_second for each in peers)
            name, (must, aim) = f"signed-in browsers: {what}, against {PEER}", _LIMITS[what]
            costs = {PROCESSOR: own.processor_us, f"peer's {PROCESSOR}": peer_us}
            rates = {"calls/s": own.per_second, "peer's calls/s": peer_rate}
            measures += [
                Measure(
                    f"{name}, by processor time", "times", peer_us / own.processor_us, True, must, aim, {}, costs
                ),
                Measure(f"{name}, by rate", "times", own.per_second / peer_rate, aim=2, details=rates),
            ]
    return Result(measures)


def run_entrances(setting: Setting) -> Result:
    """Measure `ropewalk serve` with and without TLS, and `app.router` with a login in middleware and in `Depends`."""
    measures = []
    with running_provider() as provider:
        callers = _callers(setting, provider)
        for name, starting in {
            "ropewalk serve": _serve(setting, provider, tls=False),
            "ropewalk serve with TLS": _serve(setting, provider, tls=True),
            "app.router with a login in middleware": _inside(setting, provider, "middleware"),
            "app.router behind Depends": _inside(setting, provider, "dependency"),
        }.items():
            with starting as server:
                _prepare(server, provider)
                measures += _against_backend(setting, name, server, callers, [server.process.pid], _CALLS)
    return Result(measures)


def run_follower(setting: Setting) -> Result:
    """Measure a follower among three nodes with TLS. The processor time is that of all nodes and NATS servers."""

    async def measure(provider: Provider) -> list[Measure]:
        callers = _callers(setting, provider)
        _access_folder(setting.folder / "access", provider, tls=True)
        async with running_cluster(setting, 3, _APP, "wallets", ["--allow-origin", ORIGIN], has_access=True) as nodes:
            [url] = [each.url for each in await nodes.settled() if "wallets/0" in each.leading]
            follower = next(each for each in nodes.nodes if each.url != url)
            _prepare(follower, provider)
            return [*_against_backend(setting, "a follower", follower, callers, nodes.pids, _CALLS)]

    with running_provider() as provider:
        return Result(asyncio.run(measure(provider)))


_TRANSFER: Final = '[{"id":"1{n}","debit_account_id":"1","credit_account_id":"2","amount":"1","ledger":1,"code":1}]'
_ACCOUNTS: Final = json.dumps([{"id": each, "ledger": 1, "code": 1} for each in "12"])
_PRODUCTS: Final = "Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\nmug,Mug,mug,9.90,40\n"
_PLAYLIST: Final = "#EXTM3U\n#EXT-X-TARGETDURATION:2\n#EXTINF:2,\n0.ts\n#EXT-X-ENDLIST\n"
_JSON: Final = "application/json"

_SYSTEMS: Final = {
    "payments": ("a transfer", _Call("/ledger/transfers", '"created"', _TRANSFER)),
    "commerce": ("a variant", _Call("/variants/mug", '"price":990')),
    "logistics": ("a position", _Call("/?id=c{user}&lat=52.5&lon=13.4&timestamp=1{n}", '"new":1')),
    "clinical": ("a patient", _Call("/fhir/Patient/rosa", '"id":"rosa"')),
    "media": ("a playlist", _Call("/film/index.m3u8", "#EXTM3U")),
}
"""Each system's busiest route."""

_SET_UP: Final = {
    "payments": [("POST", "/ledger/accounts", _JSON, _ACCOUNTS)],
    "commerce": [("PUT", "/shop", _JSON, '{"currency":"USD"}'), ("POST", "/catalogue", "text/csv", _PRODUCTS)],
    "clinical": [("PUT", "/fhir/Patient/rosa", _JSON, '{"resourceType":"Patient","id":"rosa"}')],
    "media": [("PUT", "/film/0.ts", "video/mp2t", "G" * 188), ("PUT", "/film/index.m3u8", "text/plain", _PLAYLIST)],
}
"""The requests that give these routes their data."""


def run_systems(setting: Setting) -> Result:
    """Measure the five systems' busiest routes. Their pages have the system's own origin."""
    measures = []
    with running_provider() as provider:
        claims = {"scope": "openid user/*.cruds", "fhirUser": "Practitioner/17"}
        browsers, backend = _callers(setting, provider, **claims)
        access = _access_folder(setting.folder / "access", provider, tls=False, is_limited=False)
        for system, (what, call) in _SYSTEMS.items():
            engine = f"sqlite:{setting.folder / system}"
            with served(["ropewalk", "up", system, "--engine", engine, "--access", access / "node"]) as server:
                token = backend.tokens.read_text() if system == "clinical" else (access / "admin.key").read_text()
                for method, path, media_type, body in _SET_UP.get(system, ()):
                    headers = {"Authorization": f"Bearer {token.strip()}", "Content-Type": media_type}
                    urlopen(Request(server.url + path, body.encode(), headers, method=method)).close()
                callers = browsers._replace(origin=server.url), backend
                measures += _against_backend(setting, system, server, callers, [server.process.pid], {what: call})
    return Result(measures)


def _against_backend(
    setting: Setting,
    name: str,
    server: Served,
    callers: Sequence[_Callers],
    pids: Sequence[int],
    calls: Mapping[str, _Call],
) -> Iterator[Measure]:
    sides = {each.tokens.name: partial(_load, setting, server, each, pids) for each in callers}
    for what, call in calls.items():
        browsers, backend = _in_turn(setting, f"{name}, {what}", sides, call)
        details = {PROCESSOR: browsers.processor_us, "backend's_us": backend.processor_us}
        title = f"signed-in browsers against a backend, {name}: {what}"
        yield Measure(title, "times the cost", browsers.processor_us / backend.processor_us, False, details=details)


def _in_turn(setting: Setting, what: str, sides: Mapping[str, Callable[[_Call], _Cost]], call: _Call) -> list[_Cost]:
    """Return the medians of each side. The first rounds warm it up, until it has verified every token."""
    costs: dict[str, list[_Cost]] = {name: [] for name in sides}
    for name, load in sides.items():
        setting.tell(f"{what}: warming up {name}")
        # Each worker has a cache of its own, and sees a token only in some of its requests.
        left = 6.0 * setting.scale.count(_USERS)
        while left > 0:
            left -= load(call).per_second * max(1, round(setting.scale.seconds))
    for number in range(setting.scale.rounds):
        setting.tell(f"{what}: round {number}")
        for name, load in sides.items():
            costs[name].append(load(call))
    return [_Cost(*map(median, zip(*rounds, strict=True))) for rounds in costs.values()]


def _load(setting: Setting, server: Served, callers: _Callers, pids: Sequence[int], call: _Call) -> _Cost:
    site = callers.origin and ("same-origin" if callers.origin == server.url else "cross-site")
    seconds = max(setting.scale.seconds, _TLS_ROUND_S) if server.tls else setting.scale.seconds
    before_s = _used_s(pids)
    done = server.load("signed_in/browsers.lua", seconds, callers._asdict() | call._asdict() | {"site": site})
    used_s = sum(after_s - before_s.get(pid, 0) for pid, after_s in _used_s(pids).items())
    return _Cost(done.per_second, used_s / done.requests * 1e6)


def _used_s(pids: Sequence[int]) -> dict[int, float]:
    """Return the processor time of some processes and their children."""
    used_s = {}
    for pid in [*pids, *(child for each in pids for child in children_of(each))]:
        # PostgreSQL's vacuum workers come and go.
        with suppress(OSError):
            used_s[pid] = processor_s(pid)
    return used_s


def _callers(setting: Setting, provider: Provider, **claims: str) -> tuple[_Callers, _Callers]:
    """Return the browsers, and a backend whose one token is for all users."""
    users, browsers, backend = setting.scale.count(_USERS), setting.folder / "browsers", setting.folder / "backend"
    browsers.write_text("\n".join(provider.token(f"c{number}", **claims) for number in range(users)))
    backend.write_text(provider.token("*", **claims))
    return _Callers(browsers, users, ORIGIN), _Callers(backend, users)


def _access_folder(folder: Path, provider: Provider, *, tls: bool, is_limited: bool = True) -> Path:
    settings = Path(create_access_folders(folder, ["127.0.0.1", "localhost"]).node, "access.toml")
    text = settings.read_text().replace("tls = true", f"tls = {json.dumps(tls)}") + provider.settings()
    settings.write_text(text + 'only_claims = { user = "sub" }\n' * is_limited)
    return folder


@contextmanager
def _serve(setting: Setting, provider: Provider, *, tls: bool) -> Iterator[Served]:
    folder = setting.folder / ("tls" if tls else "plain")
    access = _access_folder(folder / "access", provider, tls=tls)
    command = ["ropewalk", "serve", _APP, "--engine", f"sqlite:{folder / 'data'}", "--allow-origin", ORIGIN]
    with served(command, access=access) if tls else served([*command, "--access", access / "node"]) as server:
        yield server


@contextmanager
def _inside(setting: Setting, provider: Provider, login: str) -> Iterator[Served]:
    variables = {"BENCH_ENGINE": f"sqlite:{setting.folder / login}", "BENCH_LOGIN": login}
    with served(
        [*UVICORN, "--factory", "benchmarks.signed_in.wallets:api"], env=variables | _login_variables(provider)
    ) as server:
        yield server


def _login_variables(provider: Provider) -> dict[str, str]:
    return {"BENCH_ISSUER": provider.url, "BENCH_PUBLIC_KEY": json.dumps(provider.public_key)}


def _prepare(server: Served, provider: Provider) -> None:
    """Give the app as many customers as its peer has, and check its login."""
    for first in range(0, 10_000, 500):
        server.post("/commands/register", {"first": first, "count": 500}, _bearer(provider.token("*")))
    _check_login(server, provider)


def _check_login(server: Served, provider: Provider) -> None:
    """Raise AssertionError unless a server refuses a token with another's signature, and another user's row."""
    own, other = provider.token("c0"), provider.token("c1")
    missigned = f"{own.rpartition('.')[0]}.{other.rpartition('.')[2]}"
    for token, status in (missigned, 401), (other, 403):
        for path, body in (
            ("/queries/customer?id=c0", None),
            ("/commands/move", b'{"source":"c0","target":"c1","amount":"1"}'),
        ):
            try:
                server.read(path, body, {**_bearer(token), "Content-Type": _JSON, "Idempotency-Key": '"check"'})
            except HTTPError as error:
                with error:
                    if error.code == status:
                        continue
            raise AssertionError(f"{server.url}{path} has not answered {status}")


def _bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}
