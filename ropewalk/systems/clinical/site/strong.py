"""Requests that are strong across sites. A record's home site decides its strong writes, in its own log.

    1. prepare    the home catches up with this site, and confirms that it is the home. A failure changes nothing.
    2. write      the home applies the command. This site then catches up with it.

An id that the client chose may exist at any site, or be created there at the same time. So this site first catches up
with all others, and then asks the first site by name to give the record a home.

Promise:    of several strong writes that expect the same version of a record, at most one changes it.
Not given:  protection from writes that are not strong, or among sites whose `StrongPolicy` differs.
Checked by: tests/systems/clinical/test_strong.py
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Final

import msgspec

from ropewalk import AtLeast
from ropewalk.core import NO_ID, Request, VectorClock, decode_value, encode_message, encode_value
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host import random_bytes
from ropewalk.http import Problem, submit_requests
from ropewalk.replication.sites import ASK_KNOWN, ChangeTooLarge, SitePeers, check_site_name, site_of
from ropewalk.runtime import ServiceHandle
from ropewalk.storage import STRONG
from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.machine.consents import site_actor
from ropewalk.systems.clinical.machine.homes import BY_NAME
from ropewalk.systems.clinical.machine.machine import ASK_HOMES
from ropewalk.systems.clinical.machine.messages import Asked, Claim, Note, Refusal, Restricted, Write
from ropewalk.systems.clinical.machine.versions import mark_of
from ropewalk.systems.clinical.site.events import is_record
from ropewalk.systems.clinical.site.feed import known_at
from ropewalk.systems.clinical.site.outcomes import refused

_CATCH_UP_S: Final = 5.0
"""How long the response to a write waits for the write to arrive from its home. Its token covers it anyway."""


class StrongPolicy(msgspec.Struct, frozen=True):
    """The `types` whose writes must be strong, each with its home or "", and the sites that are gone for good."""

    types: Mapping[str, str] = {}
    retired: frozenset[str] = frozenset()

    @classmethod
    def parse(cls, strong: Iterable[str], retired: Collection[str]) -> StrongPolicy:
        """Parse rules of the form TYPE or TYPE=SITE. Raises Rejected if one is invalid.

        Slots are always strong, since two sites could otherwise book one.
        """
        types: dict[str, str] = {}
        for type_, has_home, home in (each.partition("=") for each in strong):
            if type_ not in RESOURCES:
                raise Rejected(f"FHIR R4 has no resource type {type_!r}. Use one such as Task, or Task=SITE.")
            if has_home:
                check_site_name(home)
            if types.setdefault(type_, home) != home or home in retired:
                raise Rejected(f"{type_} needs one home, at a site that is not retired.")
        for site in retired:
            check_site_name(site)
        return cls({"Slot": ""} | types, frozenset(retired))


class _Forwarded(msgspec.Struct, frozen=True):
    """A call to a site. It must reach `token`, be the home of `keys`, and then apply `command`."""

    token: str = ""
    keys: tuple[str, ...] = ()
    command: Write | Restricted | Claim | None = None
    request_id: bytes = NO_ID


class _Decision(msgspec.Struct, frozen=True):
    token: str = ""
    reply: bytes = b""
    too_large: str = ""


class HomeRouter:
    """The routing of one site's strong requests. Its methods raise NotAccepted if a site can't be reached."""

    def __init__(self, peers: SitePeers, policy: StrongPolicy) -> None:
        self.site = peers.site
        self.policy = policy
        self._peers = peers
        peers.serve(self._answer)
        peers.retire(policy.retired)

    async def behind(self, node: ServiceHandle) -> Sequence[str]:
        """Return the sites whose changes may be missing here."""
        sites = await self._peers.behind(node)
        return sites and [each for each in sites if each not in self.policy.retired]

    async def sites(self, node: ServiceHandle) -> set[str]:
        """Return the sites that exchange records, including this one, or none if it is alone."""
        others = await self._peers.names(node) - self.policy.retired
        return others and {self.site, *others}

    async def catch_up(self, node: ServiceHandle, key: str = "", *, deadline_s: float) -> set[str]:
        """Catch up with the home of the record at `key`, or with all sites if it has none. Return those sites."""
        until_s = _now_s() + deadline_s
        [home] = await self._homes(node, [key]) if key else [""]
        sites = {home} - {self.site} if home else await self._peers.names(node) - self.policy.retired
        for site in sorted(sites):
            await _reach(node, await self._prepare(node, site, _Forwarded(), until_s), until_s)
        return sites

    async def home_for(
        self, node: ServiceHandle, keys: Sequence[str], generated: Collection[str], *, deadline_s: float
    ) -> str:
        """Return the one home of these records. Raises Refused if they have several.

        `generated` are the ids that this request has made, which no other site can have.
        """
        until_s = _now_s() + deadline_s
        homes = await self._homes(node, keys)
        unknown = tuple(
            [key for key, home in zip(keys, homes, strict=True) if not (home or key.partition("/")[2] in generated)]
        )
        if unknown and (others := await self.catch_up(node, deadline_s=deadline_s)):
            claim = Claim(unknown, self._only_home(await self._homes(node, keys)))
            if (arbiter := min(self.site, *others)) == self.site:
                await _submit(node, claim, NO_ID, until_s)
            else:
                await _reach(
                    node,
                    await self._prepare(node, arbiter, _Forwarded(await _token(node), (), claim), until_s),
                    until_s,
                )
            homes = await self._homes(node, keys)
        return self._only_home(homes)

    async def forward(
        self,
        node: ServiceHandle,
        home: str,
        keys: Sequence[str],
        command: Write | Restricted,
        request_id: bytes,
        *,
        deadline_s: float,
    ) -> tuple[bytes, VectorClock]:
        """Have another site apply a write, and return its reply and token. Raises OutcomeUnknown without a reply."""
        until_s, token = _now_s() + deadline_s, await _token(node)
        await self._prepare(node, home, _Forwarded(token, tuple(keys)), until_s)
        # A call may arrive twice.
        request_id = random_bytes(len(NO_ID)) if request_id == NO_ID else request_id
        decision = await self._call(node, home, _Forwarded(token, tuple(keys), command, request_id), until_s)
        if decision.too_large:
            raise ChangeTooLarge(decision.too_large)
        with suppress(NotAccepted, OutcomeUnknown):
            await _reach(node, decision.token, min(until_s, _now_s() + _CATCH_UP_S))
        return decision.reply, VectorClock.parse(decision.token)

    def _only_home(self, homes: Iterable[str]) -> str:
        home, *others = sorted({*homes} - {""}) or [self.site]
        if others:
            text = f"A strong transaction needs one home site, and this one has {home} and {others[0]}. Divide it."
            raise refused(HTTPStatus.UNPROCESSABLE_ENTITY, text)
        return home

    async def _homes(self, node: ServiceHandle, keys: Sequence[str]) -> list[str]:
        creators = await creators_of(node, keys)
        return [
            self.policy.types.get(key.partition("/")[0]) or site for key, site in zip(keys, creators, strict=True)
        ]

    async def _prepare(self, node: ServiceHandle, site: str, call: _Forwarded, until_s: float) -> str:
        """Make a call that changes no record, and return the site's token."""
        try:
            return (await self._call(node, site, call, until_s)).token
        except (NotAccepted, OutcomeUnknown) as error:
            needed = "every peer, and one has never answered." if site == "?" else f"the site {site}. {error}"
            raise NotAccepted(
                f"Nothing was changed. This strong request needs {needed}", retry_after_s=1.0
            ) from error

    async def _call(self, node: ServiceHandle, site: str, call: _Forwarded, until_s: float) -> _Decision:
        response = await self._peers.call(site, msgspec.msgpack.encode(call), deadline_s=_left_s(until_s), node=node)
        return msgspec.msgpack.decode(response, type=_Decision)

    async def _answer(self, node: ServiceHandle, peer: str, body: bytes, deadline_s: float) -> bytes:
        until_s = _now_s() + deadline_s
        try:
            call = msgspec.msgpack.decode(body, type=_Forwarded)
            await _reach(node, call.token, until_s)
        except ValueError as error:
            raise Rejected(f"{self.site} can't read the call of {peer}: {error}.") from error
        if others := {*await self._homes(node, call.keys)} - {"", self.site}:
            raise NotAccepted(
                f"{self.site} takes {min(others)} for the home. Give all sites the same --strong options."
            )
        reply = b""
        if call.command is not None:
            await _audit_forwarding(node, peer, call.command, until_s)
            try:
                reply = await _submit(node, call.command, call.request_id, until_s)
            except ChangeTooLarge as error:
                return msgspec.msgpack.encode(_Decision(too_large=str(error)))
            except Problem as error:
                reply = encode_value(Refusal(int(error.status), "", str(error)))
        return msgspec.msgpack.encode(_Decision(await _token(node), reply))


async def creators_of(node: ServiceHandle, keys: Sequence[str]) -> list[str]:
    """Return the site that created each record, or "" if this site knows no such record."""
    read = await node.partitions[0].read(ASK_HOMES + encode_value(keys), level=STRONG)
    names = {mark_of(each.site): site_of(each.site) for each in (await known_at(node)).heads}
    return [names.get(each, each.removeprefix(BY_NAME)) for each in decode_value(read.answer, list[str])]


async def _audit_forwarding(
    node: ServiceHandle, peer: str, command: Write | Restricted | Claim, until_s: float
) -> None:
    """Record the peer that vouches for a write's caller. Raises Rejected unless the command changes only records."""
    write = command.command if isinstance(command, Restricted) else command
    if isinstance(write, Claim):
        return
    if not isinstance(write, Write) or not all(is_record(each.key) for each in write.changes):
        raise Rejected(f"{peer} may forward only writes of records.")
    asked = Asked(site_actor(peer), write.asked.why, "operation", "forwarded")
    await _submit(node, Note(asked, HTTPStatus.OK, tuple([each.key for each in write.changes])), NO_ID, until_s)


async def _submit(node: ServiceHandle, command: msgspec.Struct, request_id: bytes, until_s: float) -> bytes:
    requests = [Request(request_id, encode_message(command))]
    return (await submit_requests(node, 0, requests, deadline_s=_left_s(until_s)))[0]


async def _token(node: ServiceHandle) -> str:
    partition = node.partitions[0]
    return str(partition.token((await partition.read(ASK_KNOWN, level=STRONG)).position))


async def _reach(node: ServiceHandle, token: str, until_s: float) -> None:
    if token:
        await node.partitions[0].read(ASK_KNOWN, level=AtLeast(VectorClock.parse(token)), deadline_s=_left_s(until_s))


def _now_s() -> float:
    return asyncio.get_running_loop().time()


def _left_s(until_s: float) -> float:
    return max(until_s - _now_s(), 0.001)
