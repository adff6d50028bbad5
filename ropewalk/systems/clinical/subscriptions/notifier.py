"""The notifications of one subscription, which are sent one at a time in the order of the site's feed.

Only a cursor is stored. Each attempt looks up the owner's rights, and reads the record through the site's machine,
which checks consents and writes the audit event. So a denial or an erasure also holds for a waiting notification.

A version that the endpoint rejects lets later ones pass. It is sent again until it is accepted or replaced. If the
refusal may concern all records, it counts as a rejection only once the endpoint has accepted a probe (`probes`).

Promise:    each matching version that the owner may see is notified at least once, whatever is cut or killed.
Not given:  versions that were replaced within a gap of the feed. The current ones are notified, in key order.
Checked by: tests/systems/clinical/subscriptions/test_faults.py, test_notifications.py, test_refusals.py,
            test_rights.py
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from http import HTTPStatus
from typing import Final

from msgspec import UNSET

from ropewalk.access import unseal
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.host import now_ns
from ropewalk.net import Answer, HttpSender, parse_retry_after
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.clinical.fhir.codec import Resource, write
from ropewalk.systems.clinical.fhir.subsets import SUBSETTED
from ropewalk.systems.clinical.limits import (
    CONFIRMED_REJECTED_MAX,
    NOTIFICATION_PAUSE_S_MAX,
    NOTIFICATION_RETRY_AFTER_S_MAX,
    REJECTED_MAX,
    REJECTED_PAUSE_S_MAX,
)
from ropewalk.systems.clinical.machine.chunks import file_in
from ropewalk.systems.clinical.machine.messages import Look
from ropewalk.systems.clinical.machine.versions import ResourceVersion, is_conflict
from ropewalk.systems.clinical.search.charts import Charts
from ropewalk.systems.clinical.search.search_index import Finder
from ropewalk.systems.clinical.site.disclosure import Disclosure
from ropewalk.systems.clinical.site.feed import stored_version, versions_beyond
from ropewalk.systems.clinical.site.outcomes import FHIR, Refused
from ropewalk.systems.clinical.site.requests import FhirRequest
from ropewalk.systems.clinical.site.resources import add_conflict_tag, resource_in
from ropewalk.systems.clinical.subscriptions.backlog import FeedPosition, KeyedVersions, next_steps
from ropewalk.systems.clinical.subscriptions.elements import (
    FULL_RESOURCE,
    ID_ONLY,
    SenderMark,
    checked_content,
    checked_search,
    has_ended,
    is_on,
    registered_in,
)
from ropewalk.systems.clinical.subscriptions.id_only import id_only_notification
from ropewalk.systems.clinical.subscriptions.owners import search_by
from ropewalk.systems.clinical.subscriptions.probes import Delivery, Probe, Prober
from ropewalk.systems.clinical.subscriptions.registry import HEADER_SECRET, NotifiedCursor, Registration

_FIRST_PAUSE_S: Final = 0.1
_OWN_FAULT_PAUSE_S: Final = 0.5

_UNSAVED_EVENTS_MAX: Final = 1_000
"""How many events without a notification may be read again after a restart."""

_REJECTIONS: Final = (400, 409, 410, 412, 413, 422)
"""The statuses with which a FHIR server refuses one resource, for example for a reference that it can't resolve."""

_HAS_REJECTED: Final = (
    "The endpoint has rejected records. They are retried while others are sent. See the endpoint's log for the cause."
)
"""The error names no record, since consents don't restrict who reads a Subscription."""

_IS_FULL: Final = (
    f"The endpoint has rejected {CONFIRMED_REJECTED_MAX:,} records, which are retried. So are further large files "
    "that it rejects. Any other rejection makes later notifications wait."
)


class Notifier:
    """The sender of the Subscription at `key`, while that has this `mark`. Raises Refused if its terms are invalid.

    `save` stores its cursor. `report` stores its error, which is empty while it works.
    """

    def __init__(
        self,
        node: ServiceHandle,
        key: str,
        mark: SenderMark,
        registration: Registration,
        *,
        finder: Finder,
        sender: HttpSender,
        save: Callable[[NotifiedCursor], Awaitable[object]],
        report: Callable[[str], Awaitable[None]],
    ) -> None:
        self._node = node
        self._key = key
        self._mark = mark
        self._registration = registration
        self._finder = finder
        self._sender = sender
        self._save = save
        self._report = report
        self._search = checked_search(registration.terms, registration.owner.base)
        self._cursor = registration.cursor
        self._saved_after = registration.cursor.after
        self._rejected = set(registration.cursor.rejected)
        self._files_after = registration.cursor.files_after
        self._resend_at_s = 0.0
        """The loop's time at which the rejected versions are due again."""
        self._resend_pause_s = _FIRST_PAUSE_S
        self._answer = Answer(0)
        """The endpoint's last answer."""
        self._quiet_until_s = 0.0
        """The loop's time until which the endpoint has asked for no requests, by `Retry-After`."""
        self._accepted_probe: Probe | None = None
        """A later version that the endpoint has accepted, until its turn."""
        self._probed_for = ""
        """The key of the refused record that the probe has passed, unless the endpoint has accepted it since."""

    @property
    def _are_refusals_specific(self) -> bool:
        """True if a probe has shown that a refusal concerns only its own record, and is no outage."""
        return self._accepted_probe is not None and bool(self._probed_for)

    async def run(self) -> None:
        """Send notifications until cancelled."""
        while True:
            await self._until_done(self._follow)

    async def _until_done(
        self, attempt: Callable[[], Awaitable[str]], pause: Callable[[float], Awaitable[None]] = asyncio.sleep
    ) -> None:
        """Repeat an attempt until it returns no error. Report the second error, or one with a long wait."""
        pause_s = _FIRST_PAUSE_S
        while True:
            try:
                error = await attempt()
            except NotAccepted, OutcomeUnknown:
                # The site is busy or electing a leader, which says nothing about the subscription.
                await asyncio.sleep(_OWN_FAULT_PAUSE_S)
                continue
            except RopewalkError as refusal:
                error = str(refusal)
            if not error:
                await self._report(self._lasting_error())
                return
            if pause_s > _FIRST_PAUSE_S or self._quiet_until_s > _now_s() + pause_s:
                await self._report(error)
            await pause(pause_s)
            pause_s = min(2 * pause_s, NOTIFICATION_PAUSE_S_MAX)

    def _lasting_error(self) -> str:
        if len(self._rejected) >= CONFIRMED_REJECTED_MAX:
            return _IS_FULL
        return _HAS_REJECTED if self._rejected or self._files_after is not UNSET else ""

    async def _follow(self) -> str:
        """Notify the next changes, or wait a while for some. Errors are raised, so the result is empty."""
        await self._request()
        await self._resend_rejected()
        async for step in next_steps(self._node, self._search.type, self._position()):
            has_matched = await self._notify(step.versions)
            if self._accepted_probe and (step.ends_gap or step.position.after == self._accepted_probe.after):
                self._accepted_probe = None
            await self._advance(step.position, saves=has_matched or step.ends_gap)
        return ""

    def _position(self) -> FeedPosition:
        return FeedPosition(self._cursor.after, self._cursor.clock)

    async def _resend_rejected(self) -> None:
        """Forget the rejected versions that are outdated, and send the others again if they are due."""
        if not self._rejected and self._files_after is UNSET:
            self._resend_at_s, self._resend_pause_s = 0.0, _FIRST_PAUSE_S
            return
        if _now_s() < self._resend_at_s:
            return
        request = await self._request()
        for key, id_ in sorted(self._rejected):
            current = [(key, each) for each in await request.versions_of(key) if each.id == id_]
            if not await self._notify(current):
                self._rejected.discard((key, id_))
        if self._files_after is not UNSET and await self._resend_files(self._files_after):
            self._files_after = UNSET
        await self._advance(self._position(), saves=True)
        self._resend_at_s = max(self._resend_at_s, _now_s() + self._resend_pause_s)
        self._resend_pause_s = min(2 * self._resend_pause_s, REJECTED_PAUSE_S_MAX)

    async def _resend_files(self, clock: dict[str, int]) -> bool:
        """Send the current large files beyond a vector clock again. Return True if the endpoint has accepted all."""
        are_accepted = True
        async for page in versions_beyond(self._node, clock, prefix=f"{self._search.type}/"):
            files = [(key, it) for key, it in page if file_in(it.content) and (key, it.id) not in self._rejected]
            async for key, stamp in self._matching(files):
                delivery = await self._send(key, stamp)
                if delivery is Delivery.FAILED:
                    return False
                are_accepted &= delivery is not Delivery.REFUSED
        return are_accepted

    async def _advance(self, position: FeedPosition, *, saves: bool) -> None:
        after, clock = position
        # Only a notification changes the rejected versions, and each is followed by a save.
        rejected = tuple(sorted(self._rejected)) if saves else self._cursor.rejected
        self._cursor = NotifiedCursor(after, clock, rejected, self._files_after)
        if saves or after - self._saved_after >= _UNSAVED_EVENTS_MAX:
            await self._save(self._cursor)
            self._saved_after = after

    async def _request(self) -> FhirRequest:
        request = await search_by(self._node, self._registration.owner, self._search.type)
        # A query may have a credential.
        request.ask_for(f"{self._key} to {self._registration.terms.endpoint.partition('?')[0]}")
        return request

    async def _notify(self, versions: KeyedVersions) -> bool:
        """Deliver the versions that match, and return True if there were any."""
        has_matched = False
        async for key, stamp in self._matching(versions):
            has_matched = True
            probe = self._accepted_probe
            if probe and (probe.key, probe.stamp.id) == (key, stamp.id):
                self._accepted_probe = None
                continue
            prober = Prober(
                self._node, self._search.type, self._position(), key, matching=self._matching, send=self._send
            )
            await self._until_done(partial(self._attempt, key, stamp), partial(self._pause, key, prober))
        return has_matched

    async def _matching(self, versions: KeyedVersions) -> AsyncIterator[tuple[str, ResourceVersion]]:
        if not versions:
            return
        request = await self._request()
        search = await Charts(request, await self._finder.caught_up(self._node)).widened(self._search)
        for key, stamp in versions:
            version = await stored_version(self._node, key, stamp)
            if version and version.content and search.matches(await _resource_of(request, key, version)):
                yield key, stamp
            await asyncio.sleep(0)

    async def _pause(self, key: str, prober: Prober, pause_s: float) -> None:
        """Wait before the next attempt. After a refusal, use the time to send probes."""
        if self._are_refusals_specific or not self._is_refusal(self._answer):
            await asyncio.sleep(pause_s)
            return
        try:
            if probe := await prober.run(pause_s):
                self._accepted_probe, self._probed_for = probe, key
        except RopewalkError:
            # The next attempt meets the same error, and reports it.
            await asyncio.sleep(pause_s)

    async def _attempt(self, key: str, stamp: ResourceVersion) -> str:
        """Send one notification, and return an error if later ones must wait."""
        delivery = await self._send(key, stamp)
        if delivery in (Delivery.ACCEPTED, Delivery.WITHHELD):
            if key == self._probed_for:
                # The probe may only have met the end of an outage, and another may begin before its turn.
                self._probed_for = ""
            self._rejected.discard((key, stamp.id))
            return ""
        if delivery is Delivery.REFUSED and await self._lets_others_pass(key, stamp):
            return ""
        return f"The endpoint fails: {self._answer.reason}. Notifications wait, and are retried."

    async def _lets_others_pass(self, key: str, stamp: ResourceVersion) -> bool:
        """Count a refused version as rejected, if the refusal concerns only that version, and there is room."""
        if self._are_refusals_specific:
            rejected_max = CONFIRMED_REJECTED_MAX
        else:
            rejected_max = REJECTED_MAX if self._answer.status in _REJECTIONS else 0
        if (key, stamp.id) in self._rejected or len(self._rejected) < rejected_max:
            self._rejected.add((key, stamp.id))
            return True
        version = await stored_version(self._node, key, stamp)
        # An endpoint that wants a large file's data rejects every one, so any number of them must let others pass.
        if not (self._are_refusals_specific and version and file_in(version.content)):
            return False
        if self._files_after is UNSET:
            self._files_after = self._cursor.clock
        return True

    def _is_refusal(self, answer: Answer) -> bool:
        # A 403 with a pause is a rate limit.
        is_forbidden = answer.status == HTTPStatus.FORBIDDEN and not answer.retry_after
        return bool(self._registration.terms.payload) and (is_forbidden or answer.status in _REJECTIONS)

    async def _send(self, key: str, stamp: ResourceVersion) -> Delivery:
        """Send one notification, unless the owner may not see its record."""
        await asyncio.sleep(self._quiet_until_s - _now_s())
        terms, secrets = self._registration.terms, self._registration.secret_headers
        # Indexing adds the entries for a consent that another site wrote concurrently with its patient.
        await self._finder.caught_up(self._node)
        request = await self._request()
        subscription = await request.versions_of(self._key)
        stored, mark = registered_in(subscription, self._mark.site)
        if mark != self._mark or has_ended(terms) or not is_on(subscription):
            raise NotAccepted(f"{self._key} is being stopped.")
        # A registration lacks the extensions, and releases up to 0.9.0 have accepted any.
        content = checked_content(stored)
        headers = {name: unseal(self._node, value, purpose=HEADER_SECRET) for name, value in secrets.items()}
        version = await stored_version(self._node, key, stamp)
        if version is None or not await _is_disclosed(request, key, version):
            return Delivery.WITHHELD
        if content == ID_ONLY:
            body = write(id_only_notification(request.base, self._key, key, version))
            headers = {"content-type": terms.payload or FHIR} | headers
            answer = await self._sender.post(terms.endpoint, headers=headers, body=body)
        elif content == FULL_RESOURCE:
            # With a payload, FHIR takes the endpoint for the base URL of a server, and updates the resource there.
            base, separator, query = terms.endpoint.partition("?")
            resource = await _resource_of(request, key, version)
            if file_in(version.content):
                resource["meta"].setdefault("tag", []).append(SUBSETTED)
            answer = await self._sender.send(
                "PUT",
                f"{base.rstrip('/')}/{key}{separator}{query}",
                headers={"content-type": terms.payload} | headers,
                body=write(resource),
            )
        else:
            answer = await self._sender.post(terms.endpoint, headers=headers, body=b"")
        self._answer = answer
        if answer.is_taken:
            return Delivery.ACCEPTED
        asked_s = parse_retry_after(answer.retry_after, now_s=now_ns() / 1e9) or 0
        due_s = _now_s() + min(asked_s, NOTIFICATION_RETRY_AFTER_S_MAX)
        if self._is_refusal(answer):
            self._resend_at_s = max(self._resend_at_s, due_s)
            return Delivery.REFUSED
        self._quiet_until_s = due_s
        return Delivery.FAILED


def _now_s() -> float:
    return asyncio.get_running_loop().time()


async def _is_disclosed(request: FhirRequest, key: str, version: ResourceVersion) -> bool:
    """Audit the disclosure of a version. Return False if a consent denies it, or it was erased."""
    if not await Disclosure(request).permitted([(key, (version,))]):
        return False
    try:
        reply, _ = await request.tell(Look(request.asked, (key,), version.id))
    except Refused as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        return False
    return version in reply.found[0]


async def _resource_of(request: FhirRequest, key: str, version: ResourceVersion) -> Resource:
    """Return a version as a history shows it: tagged while it is in conflict."""
    resource, current = resource_in((version,)), await request.versions_of(key)
    if version in current and is_conflict(current):
        add_conflict_tag(resource)
    return resource
