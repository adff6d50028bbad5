"""A service of notes, and sites of it behind real ports."""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec

from ropewalk import Applied, Entry, Service, open_node
from ropewalk.http.server import serving
from ropewalk.replication.sites.service import at_site, with_sites
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.ports.engine import Engine
from tests.support import patient_httpx as httpx


class Put(msgspec.Struct, frozen=True, tag=True):
    """Write a note."""

    key: str
    text: str


def apply(notes: Mapping[str, str], entry: Entry[Put]) -> Applied[str]:
    return Applied("noted", writes={entry.command.key: entry.command.text})


KEYED = Service.keyed("notes", commands=Put, value=str, reply=str, apply=apply)
NOTES = with_sites(KEYED)


class Site:
    """A site over HTTP."""

    def __init__(self, url: str, http: httpx.AsyncClient) -> None:
        self.url = url
        self._http = http

    async def put(self, key: str, text: str, **headers: str) -> httpx.Response:
        body = {"key": key, "text": text}
        return await self._http.post(f"{self.url}/commands/Put", json=body, headers=headers)

    async def get(self, path: str, *, token: str = "", deadline_s: float = 60.0) -> httpx.Response:
        headers = {"Ropewalk-Deadline": str(deadline_s)} | ({"Ropewalk-Token": token} if token else {})
        return await self._http.get(f"{self.url}{path}", headers=headers)

    async def post(self, path: str, body: Mapping[str, object]) -> Any:
        answer = await self._http.post(f"{self.url}{path}", json=body)
        assert answer.is_success, answer.text
        return answer.json()

    async def switch(self, site: str, *, is_open: bool) -> Any:
        answer = await self._http.put(f"{self.url}/exchange/{site}", json={"open": is_open})
        answer.raise_for_status()
        return answer.json()


@asynccontextmanager
async def open_site(
    name: str,
    *,
    peers: Sequence[str] = (),
    engine: Engine | None = None,
    port: int = 0,
    secret: str = "",
    notes: Service = NOTES,
    certificate: Path | str = "",
    key: str = "",
    known_sites: str = "",
) -> AsyncIterator[Site]:
    service = at_site(
        notes, name, peers=peers, secret=secret, certificate=certificate, key=key, known_sites=known_sites
    )
    async with (
        open_node(service, engine or MemoryEngine()) as node,
        serving({service.name: node}, port=port) as url,
        httpx.AsyncClient(timeout=120.0) as http,
    ):
        yield Site(url, http)


async def written(site: Site, key: str, text: str) -> str:
    """Write a note, and return the token of the answer."""
    answer = await site.put(key, text)
    answer.raise_for_status()
    return str(answer.json()["token"])


async def value_at(site: Site, key: str, token: str) -> object:
    """Return a note of a site that has seen as much as this token."""
    return (await site.get(f"/state/{key}", token=token)).json()["value"]
