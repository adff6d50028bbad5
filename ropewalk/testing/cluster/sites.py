"""A fault run on real site processes: clients move between sites as links are cut and sites killed.

Promise:    if a promise of `ropewalk.testing.checkers.causality` is broken where a client can see it, the run says
            so.
Checked by: tests/cli/chaos/test_sites.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from random import Random
from typing import Any, Final

import httpx

from ropewalk.errors import Bug, NotAccepted, invariant
from ropewalk.host.tasks import background_tasks
from ropewalk.runtime.service.operations import DEADLINE, TOKEN
from ropewalk.testing.checkers.causality import KEYS, Causality, State, Write, numbers_in
from ropewalk.testing.verdict import Passed, Violation

_CLIENTS: Final = 6
_PATIENCE_S: Final = 2.0
_TROUBLE_S: Final = 1.0
_LOOK_S: Final = 0.1
_HEALED_S: Final = 120.0


class SiteProcesses:
    """A fault run against real sites, given their URLs by name. `kill` kills and restarts a site."""

    def __init__(
        self, urls: Mapping[str, str], http: httpx.AsyncClient, kill: Callable[[str], Awaitable[None]], seed: int
    ) -> None:
        self._urls = urls
        self._http = http
        self._kill = kill
        self._seed = seed
        self._random = Random(seed)
        self._causality = Causality()
        self._counts = dict.fromkeys(("reads", "unknown", "refused", "crashes", "cut_off"), 0)

    async def prove(self, *, seconds: float, stopped: asyncio.Event) -> Passed | Violation:
        """Run clients for `seconds`, or until `stopped`, and check their responses."""
        try:
            async with background_tasks(*[self._client() for _ in range(_CLIENTS)], self._trouble()):
                with suppress(TimeoutError):
                    await asyncio.wait_for(stopped.wait(), seconds)
            self._causality.judge(await self._healed())
            invariant(bool(self._causality.acknowledged) or stopped.is_set(), "clients are answered", **self._counts)
        except Bug as error:
            return Violation(self._seed, str(error), [])
        return Passed(
            self._seed,
            [],
            acknowledged=len(self._causality.acknowledged),
            calls={},
            steps={},
            replaced=(),
            warning=None,
            **self._counts,
        )

    async def _client(self) -> None:
        """Run a client that reads a key and one of its causes at a random site, then writes, in a loop."""
        token, seen = "", set[int]()
        while True:
            site, key = self._random.choice(sorted(self._urls)), self._random.choice(KEYS)
            found = await self._read(site, key, token=token)
            if found is None:
                await asyncio.sleep(_LOOK_S)
                continue
            shown = self._numbers(found)
            self._causality.check_read(site, key, shown, seen=seen)
            token, seen = found.headers.get(TOKEN, token), seen | shown
            causes = self._causality.causes_of(shown)
            if causes:
                other, cause = self._random.choice(causes)
                there = await self._read(site, other)
                if there is not None:
                    self._causality.check_cause(site, other, self._numbers(there), cause)
            token = await self._write(site, key, found, seen=seen) or token

    async def _read(self, site: str, key: str, *, token: str = "") -> httpx.Response | None:
        """Read a key's versions. Return None if the site is unreachable or has not caught up with `token`."""
        headers = {DEADLINE: str(_PATIENCE_S)} | ({TOKEN: token} if token else {})
        with suppress(httpx.TransportError):
            answer = await self._http.get(self._reading(self._urls[site], key), headers=headers)
            if self._is_read(answer):
                self._counts["reads"] += 1
                return answer
        self._counts["refused"] += 1
        return None

    async def _write(self, site: str, key: str, found: httpx.Response, *, seen: set[int]) -> str:
        """Write a number that replaces the versions in `found`. Return the token, or "" on failure."""
        write = self._causality.begin(key, seen=seen, over=self._numbers(found))
        try:
            answer = await self._http.send(self._writing(self._urls[site], write, found))
        except httpx.TransportError:
            self._counts["unknown"] += 1
            return ""
        if not answer.is_success:
            self._counts["refused"] += 1
            return ""
        self._causality.acknowledge(write)
        seen.add(write.number)
        return self._token(answer)

    def _is_read(self, answer: httpx.Response) -> bool:
        """Return True if the response lists a key's versions, even if there are none."""
        return answer.is_success

    def _reading(self, url: str, key: str) -> str:
        """Return the URL of a key's versions on a site."""
        return f"{url}/versions/{key}"

    def _writing(self, url: str, write: Write, found: httpx.Response) -> httpx.Request:
        """Build the request that replaces the versions in `found` with a new number."""
        headers = {"If-Match": f'"{found.json()["seen"]}"'}
        body = {"key": write.key, "number": write.number}
        return self._http.build_request("POST", f"{url}/commands/Write", json=body, headers=headers)

    def _token(self, answer: httpx.Response) -> str:
        """Extract the consistency token from a write's response."""
        return str(answer.json()["token"])

    def _values(self, found: httpx.Response) -> Sequence[Any]:
        """Extract the values of a key's versions from a read's response."""
        return [tuple(each["value"]) for each in found.json()["versions"]]

    def _numbers(self, found: httpx.Response) -> set[int]:
        return numbers_in(self._values(found))

    async def _trouble(self) -> None:
        """Cut and restore links, and kill sites, at random for ever."""
        while True:
            await asyncio.sleep(_TROUBLE_S)
            one, other = self._random.sample(sorted(self._urls), 2)
            if self._random.random() < 0.3:
                self._counts["crashes"] += 1
                await self._kill(one)
            else:
                # There is nothing to restore before the first cut.
                is_open = self._counts["cut_off"] > 0 and self._random.random() < 0.5
                self._counts["cut_off"] += not is_open
                await self._switch(one, other, is_open=is_open)

    async def _switch(self, one: str, other: str, *, is_open: bool) -> bool:
        with suppress(httpx.TransportError):
            answer = await self._http.put(f"{self._urls[one]}/exchange/{other}", json={"open": is_open})
            return answer.is_success or answer.status_code == HTTPStatus.NOT_FOUND
        return False

    async def _healed(self) -> Mapping[str, State]:
        """Restore all links, wait until the sites converge or time out, and return their states."""
        for one in self._urls:
            for other in self._urls:
                while one != other and not await self._switch(one, other, is_open=True):
                    await asyncio.sleep(_LOOK_S)
        until_s = asyncio.get_running_loop().time() + _HEALED_S
        while True:
            states = {site: await self._state(site) for site in self._urls}
            if all(state == states[next(iter(states))] for state in states.values()):
                return states
            if asyncio.get_running_loop().time() > until_s:
                return states
            await asyncio.sleep(_LOOK_S)

    async def _state(self, site: str) -> State:
        state: dict[str, Sequence[Any]] = {}
        for key in KEYS:
            found = await self._read(site, key)
            if found is None:
                raise NotAccepted(f"{site} does not answer.")
            state[key] = self._values(found)
        return state
