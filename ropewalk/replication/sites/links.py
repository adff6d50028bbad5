"""A site's links to its peers: it pulls changes from each, and pushes its own to those that don't pull.

So two sites need only one address, and the site behind a firewall can be the one that connects.

Checked by: tests/replication/sites/test_links.py, test_exchange.py, ropewalk.testing.simulation.sites
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Final, Protocol, TypedDict

import msgspec

from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.host.retry_loops import retry
from ropewalk.host.tasks import open_tasks
from ropewalk.net.security.certificates import Signer
from ropewalk.net.urls import without_password
from ropewalk.replication.sites.exchange import Exchange, Peer, is_local
from ropewalk.replication.sites.handlers import ASK, ASK_STATE, CALL, SEND, SEND_STATE
from ropewalk.replication.sites.limits import AGAIN_S, GATHER_MAX_S, GATHER_S, GATHERED_MAX, LISTEN_S, SENDS_S
from ropewalk.replication.sites.merge import forget_pieces, merge_again
from ropewalk.replication.sites.protocol import (
    Asked,
    AskedState,
    Call,
    CallResult,
    Calls,
    M,
    Page,
    Signed,
    StatePart,
    packed,
    signed_by,
    unpacked,
)
from ropewalk.replication.sites.revocation import hear_revoked
from ropewalk.runtime.service.handles import ServiceHandle

LOG = logging.getLogger("ropewalk")

_LOOK_S: Final = 0.1


class SiteTransport(Protocol):
    """A connection to another site. `url` identifies it in messages."""

    url: str

    async def ask(self, path: str, body: bytes, *, wait_s: float) -> bytes:
        """Call the site's `handlers`, and return the response, as `Signed` if it is signed.

        The response may wait up to `wait_s` for a change.
        """
        ...


OpenLine = Callable[[str], AbstractAsyncContextManager[SiteTransport]]
"""A function that opens a transport to the site at a URL, as a context manager."""


async def exchange_with(exchange: Exchange, node: ServiceHandle, urls: Sequence[str], open_line: OpenLine) -> None:
    """Exchange changes with the sites at these URLs, and with others that they know, until cancelled."""

    async def keep(url: str) -> None:
        try:
            async with open_line(url) as line, open_tasks() as steps:
                for partition in range(len(node.partitions)):
                    link = _Link(exchange, node, line, partition)
                    steps.create_task(link.repeat(link.pull))
                    steps.create_task(link.repeat(link.push))
                    if partition == 0 and exchange.calls.handler is not None:
                        steps.create_task(link.send_calls(steps))
                        steps.create_task(link.fetch_calls(steps))
                steps.create_task(link.repeat(link.tell_revoked))
        except Rejected as error:
            # Another site told an invalid URL.
            LOG.warning("%s can't exchange changes with %s: %s", exchange.site, without_password(url), error)
            exchange.unnamed[url].errors[0] = str(error)

    # In simulations peers have names instead of URLs.
    if not exchange.proofs.wants_any and any("://" in url and not is_local(url) for url in urls):
        LOG.warning(
            "%s exchanges changes with anybody who reaches it. Give all sites keys: ropewalk sites keys SITE...",
            exchange.site,
        )
    for url in urls:
        exchange.dial(url)
    await exchange.clock(node)
    for partition in node.partitions:
        await forget_pieces(partition)
        await merge_again(partition)
    async with open_tasks() as links:
        while True:
            links.create_task(keep(await exchange.to_dial.get()))


class _Place(TypedDict):
    """The partition that a message is about, and the partition count."""

    partition: int
    partitions: int


class _Link:
    """The replication link to one peer for one partition.

    The peer's name is learned from its first response.
    """

    def __init__(self, exchange: Exchange, node: ServiceHandle, line: SiteTransport, partition: int) -> None:
        self._exchange = exchange
        self._node = node
        self._line = line
        self._partition = partition
        self._place = _Place(partition=partition, partitions=len(node.partitions))
        self._peer = exchange.unnamed[line.url]
        self._own = ""
        """The peer's name as it appears in its replicated changes (`own_name`)."""
        self._read: dict[str, int] = {}
        """How far the peer's feed has been read since this process started."""
        self._sent: int | None = None
        """The peer's position in this site's feed, or None if the peer does not want changes pushed."""
        self._takes_calls = False
        self._fields = b""

    async def repeat(self, step: Callable[[], Awaitable[None]]) -> None:
        """Call `step` repeatedly until cancelled, pausing while the link is cut. Failures are retried."""

        async def attempt() -> None:
            while self._peer.site in self._exchange.closed:
                await asyncio.sleep(_LOOK_S)
            await step()

        while True:
            # The supervisor: whatever one peer's answer leads to stops no other link.
            await retry(attempt, pause_s=AGAIN_S, on=Exception, failed=self._report)

    def _report(self, error: Exception, attempts: int) -> None:
        is_known = isinstance(error, RopewalkError)
        problem = str(error) if is_known else f"Internal error ({type(error).__name__})."
        if attempts == 1 and not self._peer.errors:
            site, url, trace = self._exchange.site, without_password(self._line.url), None if is_known else error
            LOG.warning("%s exchanges nothing with %s: %s", site, url, problem, exc_info=trace)
        self._peer.errors[self._partition] = problem
        self._peer.due_s = 0.0
        self._sent = None

    async def pull(self) -> None:
        """Request the peer's next changes, and apply them."""
        exchange = self._exchange
        known = await exchange.known(self._node, self._partition)
        feeds = {**dict(known.feeds), **self._read}
        # The first answer comes at once, also after a failure: it tells who is there.
        now_s = asyncio.get_running_loop().time()
        is_first = not self._own or self._partition in self._peer.errors or self._peer.due_s < now_s + LISTEN_S
        # A peer that is sent changes may soon ask itself.
        wait_s = 0.0 if is_first else LISTEN_S if self._sent is None else SENDS_S
        told = exchange.revoked_for(self._peer.knows)
        asked = Asked(
            exchange.site,
            known.own,
            known.clock(),
            feeds,
            wait_s,
            reaches=exchange.reaches(),
            incarnations=exchange.incarnations(known),
            **self._place,
            **told,
        )
        page, by = await self._ask(ASK, asked, Page, wait_s=wait_s)
        self._peer = self._hear(page)
        exchange.check_open(page.site)
        await exchange.hear_incarnations(self._node, page)
        exchange.learn(page.urls, by=self._line.url)
        self._own, self._takes_calls, self._fields = page.own, page.takes_calls, page.fields or page.field_names
        if page.lacks_state:
            await self._pull_state()
        else:
            await self._take(page, by)
        if not page.listens:
            self._sent = None
        elif self._sent is None:
            self._sent = page.read
        await _gather(page)

    async def _take(self, page: Page, by: Signer | None) -> None:
        try:
            await self._exchange.take(self._node, page, by=by)
        except NotAccepted:
            # What is missing is further back in the feed, if anywhere.
            self._read[page.own] = 0
            raise
        self._read[page.own] = page.through

    async def push(self) -> None:
        """Push this site's next changes, if the peer does not pull them."""
        exchange, peer, sent = self._exchange, self._peer, self._sent
        if sent is None:
            await asyncio.sleep(_LOOK_S)
            return
        known = await exchange.known(self._node, self._partition)
        has = dict(peer.clocks.get(self._partition, {}))
        asked = Asked(peer.site, self._own, has, {known.own: sent}, LISTEN_S, **self._place, knows=peer.knows)
        page = await exchange.give(self._node, asked)
        if page.lacks_state:
            await self._push_state()
            return
        if page.changes:
            answer, _ = await self._ask(SEND, page, Page)
            self._hear(answer)
        self._sent = page.through
        await _gather(page)

    async def send_calls(self, tasks: asyncio.TaskGroup) -> None:
        """Send this site's calls to the peer, until cancelled."""

        async def send(call: Call) -> None:
            response = await self._exchange_calls(call=call, wait_s=call.deadline_s)
            self._exchange.calls.resolve(self._peer.site, response.result or CallResult(call.id, error="No result."))

        while True:
            if not self._takes_calls or self._peer.errors:
                await asyncio.sleep(_LOOK_S)
            elif call := await self._exchange.calls.pick_up(self._peer.site):
                tasks.create_task(send(call))

    async def fetch_calls(self, tasks: asyncio.TaskGroup) -> None:
        """Poll for the calls of a peer that doesn't connect to this site, and answer them, until cancelled."""
        running: set[bytes] = set()

        async def answer(call: Call) -> None:
            await self._exchange_calls(result=await self._exchange.calls.answer(self._node, self._peer.site, call))
            running.remove(call.id)

        while True:
            is_needed = self._takes_calls and self._sent is not None and self._peer.site not in self._exchange.closed
            if is_needed and (call := (await self._exchange_calls(wait_s=LISTEN_S)).call):
                # The peer sends a slow call again.
                if call.id not in running:
                    running.add(call.id)
                    tasks.create_task(answer(call))
            else:
                await asyncio.sleep(_LOOK_S)

    async def _exchange_calls(
        self, *, call: Call | None = None, result: CallResult | None = None, wait_s: float = 0.0
    ) -> Calls:
        """Send a `Calls` message, and return the response. A failure becomes the call's result."""
        message = Calls(self._exchange.site, call, result, **self._place)
        try:
            return (await self._ask(CALL, message, Calls, wait_s=wait_s))[0]
        except RopewalkError as error:
            return Calls(self._peer.site, result=CallResult(call.id, error=str(error)) if call else None)

    async def tell_revoked(self) -> None:
        """Send new revocation lists to the peer as soon as this site gets them."""
        await self._exchange.revoking.wait()
        page = await self._exchange.state(self._node, self._partition, knows=self._peer.knows)
        if page.revoked:
            self._hear((await self._ask(SEND, page, Page))[0])

    async def _pull_state(self) -> None:
        """Pull and adopt the peer's state, once any other peer's transfer has finished."""
        self._exchange.schema.check_state(self._peer.site, self._fields)
        while not self._exchange.may_take_state(self._peer.site, self._partition):
            await asyncio.sleep(_LOOK_S)
        clock, start = (await self._exchange.known(self._node, self._partition)).clock(), 0
        while True:
            asked = AskedState(self._exchange.site, clock, start, **self._place)
            part, by = await self._ask(ASK_STATE, asked, StatePart)
            if part.start != start or not (part.content or part.is_last):
                raise Rejected(f"{part.site} did not send the part of its state that begins at byte {start}.")
            await self._exchange.take_state(self._node, part, by=by)
            if part.is_last:
                break
            start = part.ends
        self._read[part.own] = part.through

    async def _push_state(self) -> None:
        """Send the state of this site to the peer."""
        self._exchange.schema.check_state(self._peer.site, self._fields)
        clock, start = dict(self._peer.clocks.get(self._partition, {})), 0
        while True:
            asked = AskedState(self._peer.site, clock, start, **self._place)
            part = await self._exchange.give_state(self._node, asked)
            answer, _ = await self._ask(SEND_STATE, part, Page)
            if part.is_last:
                break
            start = part.ends
        self._hear(answer)
        self._sent = part.through

    async def _ask(
        self, path: str, message: msgspec.Struct, kind: type[M], *, wait_s: float = 0.0
    ) -> tuple[M, Signer | None]:
        """Send a message to the peer, and return the response and its signer."""
        named = msgspec.structs.replace(message, service=self._exchange.service)
        told = await self._line.ask(path, packed(named), wait_s=wait_s)
        by = told.by if isinstance(told, Signed) else None
        answer = signed_by(by, unpacked(told, kind))
        if answer.partition != self._partition:
            raise Rejected(f"{answer.site} was asked for partition {self._partition}, and sent {answer.partition}.")
        if isinstance(answer, Page):
            await hear_revoked(self._exchange, self._node, answer.revoked)
        return answer, by

    def _hear(self, page: Page) -> Peer:
        return self._exchange.hear(page, url=self._line.url)


async def _gather(page: Page) -> None:
    """Pause after a page to let changes accumulate, unless there is a backlog."""
    if 0 < len(page.changes) < GATHERED_MAX:
        await asyncio.sleep(min(GATHER_S * len(page.changes), GATHER_MAX_S))
