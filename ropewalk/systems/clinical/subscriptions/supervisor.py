"""The task that runs a site's notifiers, and writes their state into `Subscription.status` and `error`.

It runs on the node that has the search index. Without `--subscriptions`, it only marks those that were active.

Checked by: tests/systems/clinical/subscriptions/test_notifications.py
"""

import asyncio
from collections.abc import Iterator
from functools import partial
from typing import Final, NamedTuple

from ropewalk.core import DEADLINE_MAX_S, NO_ID, Finding, Request, encode_message
from ropewalk.events.webhooks import webhook_sender
from ropewalk.host import RetryLoop, now_ns, open_tasks
from ropewalk.net import HttpSender
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.clinical.limits import REGISTRATIONS_MAX
from ropewalk.systems.clinical.machine.consents import site_actor
from ropewalk.systems.clinical.machine.messages import Asked, Write
from ropewalk.systems.clinical.machine.versions import is_conflict, version_id
from ropewalk.systems.clinical.search.search_index import Finder
from ropewalk.systems.clinical.site.events import is_record
from ropewalk.systems.clinical.site.feed import changes_after, feed_end, range_of, scan, values_at
from ropewalk.systems.clinical.site.outcomes import Refused
from ropewalk.systems.clinical.site.resources import change_of
from ropewalk.systems.clinical.subscriptions.elements import (
    SUBSCRIPTION,
    SenderMark,
    has_ended,
    is_on,
    registered_in,
    terms_of,
    with_status,
)
from ropewalk.systems.clinical.subscriptions.notifier import Notifier
from ropewalk.systems.clinical.subscriptions.registry import (
    Advance,
    SubscriptionTerms,
    Unregister,
    registration_at,
    registry_of,
)

_PREFIX: Final = f"{SUBSCRIPTION}/"
_WAIT_S: Final = 1.0
_MS: Final = 1_000_000

_RESCAN_S: Final = 60.0
"""How often all Subscriptions are read, since an erasure has no version in the feed."""

_UNNAMED_KEPT_MS: Final = 2 * DEADLINE_MAX_S * 1_000
"""How long a registration waits for the write of its resource."""

_DISABLED: Final = "The site runs without --subscriptions. Notifications wait until it has that option again."
_LOST: Final = (
    "The site has no registration for this version. Update it with its headers, and poll for missed changes."
)


class _Subscribed(NamedTuple):
    """A stored Subscription that this site sends, with the `token` of its registration."""

    key: str
    token: str
    terms: SubscriptionTerms

    @property
    def registration_key(self) -> str:
        return f"{self.key.removeprefix(_PREFIX)}/{self.token}"


class SubscriptionSupervisor:
    """The subscriptions that the site `site` sends."""

    def __init__(self, node: ServiceHandle, site: str, finder: Finder) -> None:
        self._node = node
        self._site = site
        self._finder = finder
        self._errors: dict[_Subscribed, str] = {}
        """The last report of each running notifier."""

    async def run(self) -> None:
        """Send notifications until cancelled. Errors are logged and retried, so that the exchange goes on."""
        registry = registry_of(self._node)
        retries = RetryLoop(f"{self._node.name}: subscriptions have stopped: ", pause_s=_WAIT_S, on=Exception)
        if registry is None:
            await retries.run(self._mark_disabled)
            return
        sender = webhook_sender(self._node)
        try:
            with self._node.cluster.attention.watching(self._findings):
                await retries.run(partial(self._supervise, registry, sender))
        finally:
            await sender.close()

    async def _mark_disabled(self) -> None:
        for subscribed in await self._stored():
            await self._set_status(subscribed, "error", _DISABLED)

    async def _supervise(self, registry: ServiceHandle, sender: HttpSender) -> None:
        running: dict[_Subscribed, asyncio.Task[None]] = {}
        named_before: set[str] = set()
        self._errors.clear()
        async with open_tasks() as tasks:
            while True:
                last, _ = await feed_end(self._node)
                stored = await self._stored()
                wanted = [each for each, is_wanted in stored.items() if is_wanted and not has_ended(each.terms)]
                for subscribed in running.keys() - wanted:
                    running.pop(subscribed).cancel()
                    self._errors.pop(subscribed, None)
                for subscribed in stored:
                    if has_ended(subscribed.terms):
                        await self._set_status(subscribed, "off")
                    elif subscribed in wanted and subscribed not in running:
                        retries = RetryLoop(f"{subscribed.key} has stopped: ", pause_s=_WAIT_S, on=Exception)
                        notify = partial(self._notify, subscribed, registry, sender)
                        running[subscribed] = tasks.create_task(retries.run(notify))
                named = {each.registration_key for each in stored}
                await _remove_unnamed(registry, named, named_before)
                named_before = named
                await self._wait_for_change(last, wanted)

    async def _stored(self) -> dict[_Subscribed, bool]:
        """Return this site's subscriptions, each with whether it is on."""
        stored = {}
        async for page in scan(self._node, *range_of(_PREFIX), wanted=is_record):
            for key, versions in page:
                resource, sender = registered_in(versions, self._site)
                if sender is not None and sender.site == self._site:
                    stored[_Subscribed(key, sender.token, terms_of(resource))] = is_on(versions)
        return stored

    async def _wait_for_change(self, after: int, running: list[_Subscribed]) -> None:
        """Wait until a Subscription is written after the event `after`, one has ended, or a rescan is due."""
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + _RESCAN_S
        ending = [each.terms for each in running if each.terms.end]
        while now_s() < until_s and not any(map(has_ended, ending)):
            changes, after = await changes_after(self._node, after, prefix=_PREFIX, wait_s=_WAIT_S)
            if any(each.versions for each in changes):
                return

    async def _notify(self, subscribed: _Subscribed, registry: ServiceHandle, sender: HttpSender) -> None:
        report = partial(self._report, subscribed)
        registration = await registration_at(registry, subscribed.registration_key)
        # A site of an earlier release stores any edit of a failing Subscription.
        if registration is None or registration.terms != subscribed.terms:
            await report(_LOST)
            return
        try:
            await Notifier(
                self._node,
                subscribed.key,
                SenderMark(self._site, subscribed.token),
                registration,
                finder=self._finder,
                sender=sender,
                save=lambda cursor: registry.call(Advance(subscribed.registration_key, cursor)),
                report=report,
            ).run()
        except Refused as error:
            await report(str(error))

    async def _report(self, subscribed: _Subscribed, error: str) -> None:
        if self._errors.get(subscribed) != error:
            await self._set_status(subscribed, "error" if error else "active", error)
            self._errors[subscribed] = error

    async def _set_status(self, subscribed: _Subscribed, status: str, error: str = "") -> None:
        """Update a Subscription, unless a client has changed it, or must decide between its versions."""
        async for [(_, versions)] in values_at(self._node, [subscribed.key]):
            resource, sender = registered_in(versions, self._site)
            if sender != SenderMark(self._site, subscribed.token) or is_conflict(versions) or not is_on(versions):
                return
            changed = with_status(resource, status, error)
            if changed != resource:
                change = change_of(changed, resource["id"], seen=version_id(versions), is_registered=True)
                command = Write(Asked(site_actor(self._site), "HOPERAT", "update"), (change,))
                await self._node.partitions[0].submit([Request(NO_ID, encode_message(command))])

    def _findings(self) -> Iterator[Finding]:
        if count := sum(map(bool, self._errors.values())):
            yield Finding(
                "fhir_subscription",
                self._node.name,
                f"Failing subscriptions at {self._node.name}: {count:,}.",
                "Their notifications are not delivered.",
                "See `error` in /fhir/Subscription?status=error.",
                is_notice=True,
            )


async def _remove_unnamed(registry: ServiceHandle, named: set[str], named_before: set[str]) -> None:
    """Remove the registrations of replaced and deleted Subscriptions, and those of writes that have failed."""
    for key in {*(await registry.keys(limit=REGISTRATIONS_MAX)).keys} - named:
        registration = await registration_at(registry, key)
        if registration and (key in named_before or now_ns() // _MS - registration.time_ms > _UNNAMED_KEPT_MS):
            await registry.call(Unregister(key))
