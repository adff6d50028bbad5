"""HTTP operations to list the readers for which events are retained, and to forget one.

    GET  /event-readers                                 {"readers": [{"reader": "points", "behind": 12, …}]}
    POST /event-readers/forget {"reader": "points"}     {"partitions": 3}

Checked by: tests/events/test_readers.py
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from ropewalk.http.endpoints import CallOptions, operations_of
from ropewalk.http.problems import bad_request, not_found
from ropewalk.http.router import NoFields, Router
from ropewalk.runtime.calls.event_readers import ReaderView, forget_reader, list_readers
from ropewalk.runtime.service.event_feeds import read_feeds
from ropewalk.runtime.service.handles import ServiceHandle


class ReaderList(msgspec.Struct, frozen=True):
    """The readers of each partition of a service and its companions."""

    readers: Sequence[ReaderView]


class ForgetReader(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to retain no more events for a reader. `service` is needed if it reads several."""

    reader: str
    service: str | None = None


class ReaderForgotten(msgspec.Struct, frozen=True):
    """The number of partitions that knew the reader."""

    partitions: int


def _services(service: ServiceHandle) -> dict[str, ServiceHandle]:
    services = {service.name: service}
    for companion in service.companions.values():
        services |= _services(companion)
    return services


async def _list(service: ServiceHandle, _: NoFields, __: CallOptions) -> ReaderList:
    readers: list[ReaderView] = []
    for each in _services(service).values():
        # This finds new partitions, and lets followers catch up.
        await read_feeds(each)
        for partition in each.partitions:
            readers += await list_readers(partition)
    return ReaderList(readers)


async def _forget(service: ServiceHandle, body: ForgetReader, options: CallOptions) -> ReaderForgotten:
    readers = (await _list(service, NoFields(), options)).readers
    sources = {
        each.service for each in readers if each.reader == body.reader and body.service in (None, each.service)
    }
    if not sources:
        raise not_found(f"{body.service or service.name} has no reader {body.reader!r}. See `ropewalk readers list`.")
    if len(sources) > 1:
        raise bad_request(f"{body.reader} reads {', '.join(sorted(sources))}. Choose one with `service`.")
    partitions = _services(service)[sources.pop()].partitions
    return ReaderForgotten(sum([await forget_reader(each, body.reader) for each in partitions]))


_ROUTER: Final = Router(group="operation", read_terms=(), write_terms=(), read_needs="operate", write_needs="operate")
LIST_READERS: Final = _ROUTER.endpoint("/event-readers", "List the readers that events are kept for", handler=_list)
FORGET_READER: Final = _ROUTER.endpoint(
    "/event-readers/forget", "Keep no more events for a reader", handler=_forget, method="POST"
)

READER_OPERATIONS: Final = operations_of(_ROUTER.endpoints)
"""The operations on readers, which every service has."""
