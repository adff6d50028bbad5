"""Patient records in FHIR over HTTP, each change on the disk and each request in the audit trail before its answer.

Observations have seven elements, and are valid. A search among many is for the newest ones of a patient with a code:
ten of the 62 or 63 that match, among the patient's 500.
"""

import asyncio
import json
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from hashlib import sha256
from itertools import count
from random import Random
from statistics import median
from urllib.parse import urlsplit

import httpx
import numpy as np

from benchmarks.harness.environment import resident_mb
from benchmarks.loads.http_callers import Connection
from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.processes import processor_s, running
from benchmarks.servers.python_calls import calls_per_request
from benchmarks.servers.serving import served

_PATIENTS = 2_000
_CODES = ("8867-4", "8480-6", "8462-4", "8310-5", "9279-1", "29463-7", "8302-2", "2708-6")
_TOGETHER = 100
_LOADERS = 4
_CONNECTIONS = 64
_MILLION = 1_000_000
_CHAINED = 100_000
_MISSED = 20_000
_WAIT_S = 120.0

Call = Callable[[Connection], Awaitable[None]]


def run_created(setting: Setting) -> Result:
    """Measure resources that are created one by one."""
    numbers = count()

    async def create(connection: Connection) -> None:
        status, answer = await connection.post("/fhir/Observation", json.dumps(observation(next(numbers))).encode())
        assert status == httpx.codes.CREATED, answer

    with running_site(setting) as (url, pid):
        name = "records created over HTTP, 64 connections"
        return Result([_rate(setting, url, pid, name, create, must=1_000, aim=2_300)])


def run_read(setting: Setting) -> Result:
    """Measure resources that are read by id."""
    random = Random(1)

    async def read(connection: Connection) -> None:
        status, answer = await connection.get(f"/fhir/Observation/{random.randrange(_PATIENTS)}")
        assert status == httpx.codes.OK, answer

    with running_site(setting) as (url, pid):
        asyncio.run(_load(url, range(_PATIENTS)))
        name = "records read by id over HTTP, 64 connections"
        measured = _rate(setting, url, pid, name, read, must=2_000, aim=5_000)
    p99_ms = measured.details["p99_ms"]
    slowest = Measure(f"{name}, p99", "ms", p99_ms, more_is_better=False, must=50)
    return Result([measured, slowest])


def run_calls(setting: Setting) -> Result:
    """Count the server's Python calls for each create and each read."""
    counter = setting.folder / "calls"
    requests: dict[str, Iterator[tuple[str, str, bytes | None]]] = {
        "created": (("POST", "/fhir/Observation", json.dumps(observation(each)).encode()) for each in count()),
        "read": (("GET", f"/fhir/Observation/{each % _TOGETHER}", None) for each in count()),
    }
    command = [
        "benchmarks.servers.python_calls",
        counter,
        "up",
        "clinical",
        "--engine",
        f"sqlite:{setting.folder / 'data'}",
    ]
    with served(command, poll_s=0.1) as site:
        asyncio.run(_load(site.url, range(_TOGETHER)))
        calls = {
            name: calls_per_request(site.url, site.process.pid, counter, requests[name])
            for name in ("read", "created")
        }
    return Result([Measure(f"Python calls for each record {name}", "calls", calls[name], False) for name in requests])


def run_loaded(setting: Setting) -> Result:
    """Measure resources that are loaded in transactions."""
    rates, first = [], 0
    with running_site(setting) as (url, pid):
        for _ in range(setting.scale.rounds):
            many = setting.scale.count(10_000)
            before_s, began = processor_s(pid), time.perf_counter()
            asyncio.run(_load(url, range(first, first + many)))
            rates.append(many / (time.perf_counter() - began))
            setting.tell(f"{rates[-1]:,.0f}/s, {many / (processor_s(pid) - before_s):,.0f} a processor second")
            first += many
    name = f"records loaded in transactions of {_TOGETHER}"
    return Result([Measure(name, "records/s", median(rates), must=2_000, aim=4_000)])


def run_searched(setting: Setting) -> Result:
    """Measure the newest observations of a patient with a code, among a million, for one caller."""
    many, random = setting.scale.count(_MILLION), Random(1)

    async def search(connection: Connection) -> None:
        patient, code = random.randrange(_PATIENTS), random.choice(_CODES)
        path = f"/fhir/Observation?patient={patient}&code={code}&_sort=-date&_count=10"
        status, answer = await connection.get(path)
        assert status == httpx.codes.OK, answer

    with running_site(setting) as (url, _):
        asyncio.run(_load(url, range(many)))
        # The index is up to date with the first answer.
        httpx.get(f"{url}/fhir/Observation?_count=1", timeout=_WAIT_S).raise_for_status()
        seconds = setting.scale.seconds
        rounds = [
            asyncio.run(_asked(url, search, seconds=seconds, connections=1)) for _ in range(setting.scale.rounds)
        ]
    name = f"the newest observations of a patient among {many:,}, p99"
    p99_ms, p50_ms = (_percentile_ms(rounds, percent) for percent in (99, 50))
    return Result([Measure(name, "ms", p99_ms, more_is_better=False, must=20, aim=5, details={"p50_ms": p50_ms})])


def run_chained(setting: Setting) -> Result:
    """Measure a search by medical record number as one chain, and as its two parts, in turn for one caller."""
    many, random, tail = setting.scale.count(_CHAINED), Random(1), "_sort=-date&_count=10"
    # With a caller, consents are checked.
    with (
        running_site(setting) as (url, _),
        httpx.Client(timeout=_WAIT_S, headers={"Ropewalk-Who": "Practitioner/1"}) as http,
    ):
        entries = [
            {
                "resource": {"resourceType": "Patient", "id": str(number), "identifier": [{"value": f"mrn{number}"}]},
                "request": {"method": "PUT", "url": f"Patient/{number}"},
            }
            for number in range(_PATIENTS)
        ]
        bundle = {"resourceType": "Bundle", "type": "transaction", "entry": entries}
        http.post(f"{url}/fhir", json=bundle).raise_for_status()
        asyncio.run(_load(url, range(many)))

        def took_ms(*queries: str) -> float:
            began = time.perf_counter()
            for query in queries:
                assert b'"entry"' in http.get(f"{url}/fhir/{query}").raise_for_status().content, query
            return (time.perf_counter() - began) * 1e3

        # The index is up to date with the first answer.
        took_ms("Observation?_count=1")
        chain, parts = list[float](), list[float]()
        until_s = time.perf_counter() + setting.scale.seconds * setting.scale.rounds
        while not chain or time.perf_counter() < until_s:
            one, other = (random.randrange(min(many, _PATIENTS)) for _ in range(2))
            chain.append(took_ms(f"Observation?patient.identifier=mrn{one}&{tail}"))
            parts.append(took_ms(f"Patient?identifier=mrn{other}", f"Observation?patient={other}&{tail}"))
    details = {"chain_p50_ms": median(chain), "parts_p50_ms": median(parts)}
    name = f"a chained search among {many:,} records, against its two parts"
    return Result(
        [Measure(name, "%", 100 * median(chain) / median(parts), more_is_better=False, must=100, details=details)]
    )


def run_exported(setting: Setting, *, records: int) -> Result:
    """Measure a bulk export of all patients' records, from kick-off to the last line, and its memory."""
    many, lines = setting.scale.count(records), 0
    who = {"Ropewalk-Who": "Organization/1"}
    with running_site(setting) as (url, pid), httpx.Client(timeout=_WAIT_S, headers=who) as http:
        asyncio.run(_load(url, range(many)))
        # The index is up to date with the first answer.
        http.get(f"{url}/fhir/Observation?_count=1").raise_for_status()
        memory, began = _Growth(pid), time.perf_counter()
        job = http.get(f"{url}/fhir/Patient/$export").raise_for_status().headers["content-location"]
        while (status := http.get(job).raise_for_status()).status_code == httpx.codes.ACCEPTED:
            setting.tell(status.headers["x-progress"])
            memory.sample()
            time.sleep(0.1)
        for file in status.json()["output"]:
            with http.stream("GET", file["url"]) as response:
                for piece in response.raise_for_status().iter_raw():
                    lines += piece.count(b"\n")
                    memory.sample()
        rate = many / (time.perf_counter() - began)
    assert lines == many, f"{lines} of {many} records were exported"
    name = f"a bulk export of {many:,} records"
    return Result([Measure(name, "records/s", rate), memory.measure(name, must=100)])


def run_file(setting: Setting, *, megabytes: int) -> Result:
    """Measure the upload and the download of a large file, and the memory that they take."""
    many, random, sent, received = setting.scale.count(megabytes), Random(1), sha256(), sha256()
    with running_site(setting) as (url, pid), httpx.Client(timeout=_WAIT_S) as http:
        memory = _Growth(pid)

        def pieces() -> Iterator[bytes]:
            for _ in range(many):
                piece = random.randbytes(_MILLION)
                sent.update(piece)
                memory.sample()
                yield piece

        at, began = f"{url}/fhir/Binary/scan", time.perf_counter()
        http.put(at, content=pieces(), headers={"Content-Type": "image/tiff"}).raise_for_status()
        stored = time.perf_counter()
        with http.stream("GET", at, headers={"Accept": "image/tiff"}) as response:
            for piece in response.raise_for_status().iter_raw():
                received.update(piece)
                memory.sample()
        ended = time.perf_counter()
    assert received.digest() == sent.digest(), "the file came back changed"
    name = f"a file of {many:,} MB"
    rates = {"uploaded": many / (stored - began), "downloaded": many / (ended - stored)}
    measures = [Measure(f"{name}, {way}", "MB/s", rate) for way, rate in rates.items()]
    return Result([*measures, memory.measure(name, must=250)])


class _Growth:
    """The most that a process's own memory has grown. Mapped files don't count: the system can drop their pages."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._first_mb = self._most_mb = resident_mb(pid)["anonymous_mb"]

    def sample(self) -> None:
        self._most_mb = max(self._most_mb, resident_mb(self._pid)["anonymous_mb"])

    def measure(self, name: str, *, must: float) -> Measure:
        grown_mb, details = self._most_mb - self._first_mb, {"before_mb": self._first_mb}
        return Measure(f"{name}, growth of memory", "MB", grown_mb, more_is_better=False, must=must, details=details)


def run_catching_up(setting: Setting) -> Result:
    """Measure how fast a site gets the records that were written while it was cut off."""
    many = setting.scale.count(_MISSED)
    with _sites(setting) as urls, httpx.Client(timeout=_WAIT_S) as http:
        for site in ("site1", "site2"):
            http.put(f"{urls[2]}/exchange/{site}", json={"open": False}).raise_for_status()
        asyncio.run(_load(urls[0], range(many)))
        token = http.get(f"{urls[0]}/fhir/Observation/0").raise_for_status().headers["ropewalk-token"]
        began = time.perf_counter()
        for site in ("site1", "site2"):
            http.put(f"{urls[2]}/exchange/{site}", json={"open": True}).raise_for_status()
        headers = {"Ropewalk-Token": token, "Ropewalk-Deadline": str(_WAIT_S)}
        http.get(f"{urls[2]}/fhir/Observation/0", headers=headers).raise_for_status()
        rate = many / (time.perf_counter() - began)
    return Result([Measure("records caught up with after a cut", "records/s", rate, must=2_000, aim=4_000)])


def observation(number: int) -> dict[str, object]:
    """Return the observation with this number, without an id."""
    day = number // _PATIENTS
    return {
        "resourceType": "Observation",
        "status": "final",
        "category": [{"coding": [{"system": "http://hl7.org/fhir/observation-category", "code": "vital-signs"}]}],
        "code": {"coding": [{"system": "http://loinc.org", "code": _CODES[(number + day) % len(_CODES)]}]},
        "subject": {"reference": f"Patient/{number % _PATIENTS}"},
        "effectiveDateTime": f"{2000 + day // 336 % 26}-{day // 28 % 12 + 1:02}-{day % 28 + 1:02}T09:30:00Z",
        "valueQuantity": {"value": 60 + number % 40, "unit": "1", "system": "http://unitsofmeasure.org", "code": "1"},
    }


@contextmanager
def running_site(setting: Setting) -> Iterator[tuple[str, int]]:
    """Run one site; yield its URL and its process."""
    command = [sys.executable, "-m", "ropewalk", "up", "clinical", "--port", "0", "--json"]
    with running([*command, "--engine", f"sqlite:{setting.folder / 'site'}"], stdout=subprocess.PIPE) as process:
        yield json.loads(process.stdout.readline() if process.stdout else b"")["url"], process.pid


@contextmanager
def _sites(setting: Setting) -> Iterator[list[str]]:
    """Run three sites; yield their URLs."""
    command = [sys.executable, "-m", "ropewalk", "up", "clinical", "--sites", "3", "--port", "0", "--json"]
    with running([*command, "--engine", f"sqlite:{setting.folder / 'sites'}"], stdout=subprocess.PIPE) as process:
        started = json.loads(process.stdout.readline() if process.stdout else b"")
        yield [site["url"] for site in started["sites"]]


def _rate(
    setting: Setting, url: str, pid: int, name: str, call: Call, *, must: float, aim: float
) -> Measure:  # fmt: skip
    rounds, per_processor_s = list[list[float]](), list[float]()
    seconds = max(0.2, setting.scale.seconds)
    for _ in range(setting.scale.rounds):
        before_s = processor_s(pid)
        rounds.append(asyncio.run(_asked(url, call, seconds=seconds, connections=_CONNECTIONS)))
        per_processor_s.append(len(rounds[-1]) / max(processor_s(pid) - before_s, 0.01))
        setting.tell(f"{len(rounds[-1]) / seconds:,.0f}/s")
    details = {
        "requests a second of processor time": median(per_processor_s),
        **{f"p{each}_ms": _percentile_ms(rounds, each) for each in (50, 99)},
    }
    return Measure(name, "records/s", median(map(len, rounds)) / seconds, must=must, aim=aim, details=details)


def _percentile_ms(rounds: Sequence[Sequence[float]], percent: int) -> float:
    """Return the median of the rounds' percentiles."""
    return median(float(np.percentile(took, percent)) * 1e3 for took in rounds)


async def _asked(url: str, call: Call, *, seconds: float, connections: int) -> list[float]:
    """Repeat a call on each connection; return how long each took."""
    address, took = urlsplit(url), list[float]()
    until_s = time.perf_counter() + seconds

    async def caller() -> None:
        connection = Connection(*await asyncio.open_connection(address.hostname, address.port, limit=2**24))
        while time.perf_counter() < until_s:
            began = time.perf_counter()
            await call(connection)
            took.append(time.perf_counter() - began)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(connections):
            tasks.create_task(caller())
    return took


async def _load(url: str, numbers: Sequence[int]) -> None:
    """Load observations, some transactions at a time."""
    address, groups = urlsplit(url), iter(range(0, len(numbers), _TOGETHER))

    async def loader() -> None:
        connection = Connection(*await asyncio.open_connection(address.hostname, address.port, limit=2**24))
        for start in groups:
            entries = [
                {
                    "resource": observation(number) | {"id": str(number)},
                    "request": {"method": "PUT", "url": f"Observation/{number}"},
                }
                for number in numbers[start : start + _TOGETHER]
            ]
            bundle = {"resourceType": "Bundle", "type": "transaction", "entry": entries}
            status, answer = await connection.post("/fhir", json.dumps(bundle).encode())
            assert status == httpx.codes.OK, answer

    async with asyncio.TaskGroup() as tasks:
        for _ in range(_LOADERS):
            tasks.create_task(loader())
