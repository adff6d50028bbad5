"""How a limited caller's retry finds a reply that was stored when its idempotency keys depended only on its name.

That was so in 0.3.0, and up to 0.9.0 in an access folder without `strict`. Two tenants may use one name, and a
stored reply doesn't say whose it is. So the leader looks under the earlier id if it doesn't know the current one:

    under the earlier id     the command names its owner    it doesn't
    nothing, or another      runs                           runs
    an equal command         gets that reply                is refused
    a purged reply           is refused                     is refused

That id is also the present one of a caller who has the same name and no limits. So a reply counts only if it may be
from an earlier release: see `ReplyStore.earlier_until_ns`.

Pure:       no I/O, clock or randomness.
Promise:    earlier ids are never logged.
Not given:  that difference for the replies that a partition had at its upgrade from 0.12.0, or has got by a split.
Checked by: tests/app/callables/test_upgraded_retries.py
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from ropewalk.core.callers import Caller
from ropewalk.core.logged_callers import attributed, join_callers, split_callers
from ropewalk.core.machine import AttributedRequest, Request
from ropewalk.core.mailbox import Callers
from ropewalk.core.reply_store import ReplyStore, is_purged, reply_in
from ropewalk.core.request_ids import request_id_for
from ropewalk.errors import Rejected

AMBIGUOUS: Final = (
    "A caller of this name has used this idempotency key, and may have been another tenant. Its reply is withheld, "
    "and this request was not run. Check whether your earlier request took effect before you use a new key."
)


class EarlierId(msgspec.Struct, frozen=True, array_like=True):
    """The `id` that a request had before its `current` one. With `names_owner`, only one tenant can send it."""

    id: bytes
    current: bytes
    names_owner: bool


class RekeyedRequest(AttributedRequest, frozen=True, gc=False):
    """A request on its way to the leader, with its earlier id."""

    earlier: EarlierId


class ForwardedCallers(Callers, frozen=True):
    """The callers and earlier ids of requests that one node forwards to another."""

    earlier_ids: Sequence[EarlierId] = ()


def earlier_id_for(key: bytes, caller: Caller, current: bytes, *, names_owner: bool) -> EarlierId | None:
    """Return the earlier request id of an idempotency key whose id is now `current`, if its caller has one."""
    if not caller.has_earlier_keys:
        return None
    return EarlierId(request_id_for(key, Caller(caller.name)), current, names_owner)


def rekeyed(request: Request, earlier: EarlierId | None) -> Request:
    """Return a request with its earlier id, or unchanged if that is another request's."""
    if earlier is None or request.caller is None or request.id != earlier.current:
        return request
    return RekeyedRequest(request.id, request.command, request.caller, earlier)


def split_forwarded(requests: Sequence[Request]) -> tuple[Sequence[Request], Sequence[ForwardedCallers]]:
    """Do as `split_callers` does, and keep the earlier ids."""
    if earlier_ids := [each.earlier for each in requests if type(each) is RekeyedRequest]:
        requests = [attributed(each, each.caller) for each in requests]
    plain, notes = split_callers(requests)
    return plain, [ForwardedCallers(each.distinct, each.numbers, earlier_ids) for each in notes]


def join_forwarded(requests: Sequence[Request], notes: Sequence[ForwardedCallers]) -> Sequence[Request]:
    """Return the requests that `split_forwarded` got."""
    requests = join_callers(requests, notes)
    earlier_ids = {each.current: each for note in notes for each in note.earlier_ids}
    return [rekeyed(each, earlier_ids.get(each.id)) for each in requests] if earlier_ids else requests


def resolved(request: Request, replies: ReplyStore) -> Request:
    """Return a service's request under the id to log, or raise Rejected. For an app, `Proposal` decides."""
    if type(request) is not RekeyedRequest:
        return request
    id_ = request.id
    entry = replies.entry_of(request.earlier.id) if replies.may_be_earlier(request.earlier.id) else None
    if entry and replies.entry_of(id_) is None and (is_purged(entry) or reply_in(entry, request.command) is not None):
        # A route's handler may have checked the owner, and then left it out of the command.
        has_owner = all(each.encode() in request.command for each in request.caller.only.values())
        if is_purged(entry) or not (request.earlier.names_owner and has_owner):
            raise Rejected(AMBIGUOUS)
        id_ = request.earlier.id
    return AttributedRequest(id_, request.command, request.caller)
