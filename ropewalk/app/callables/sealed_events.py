"""Events with `Encoded` fields. They are sealed wherever they wait, and their readers get them in the clear.

Checked by: tests/app/database/rows/test_stored_values.py
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache

import msgspec
from msgspec.structs import replace

from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.stamps import decoded
from ropewalk.app.database.rows.serialization.data_keys import opened_json
from ropewalk.app.database.rows.serialization.encodings import Encoded, EncodingError
from ropewalk.app.database.rows.serialization.sealed_values import classes_of, is_sealed, sealed_json
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Event
from ropewalk.core.sealed_values import is_sealed_value
from ropewalk.errors import NotAccepted

LOG = logging.getLogger("ropewalk")


def opened_event(event: Event, known: Sequence[Encoded]) -> Event:
    """Return a stored event as its readers get it. It stays sealed if this code can't decode it."""
    if not (is_sealed_value(event.data) and _sealing_tags(event.stamp)):
        return event
    json = opened_copy(msgspec.json.encode(msgspec.msgpack.decode(event.data)), known)
    return replace(event, data=encode_value(msgspec.json.decode(json)))


def sealed_copy(json: bytes, stamp: bytes, classes: Sequence[type] = ()) -> bytes:
    """Return a reader's JSON of an event for storage, sealed by the writer's classes and its own.

    Raises NotAccepted.
    """
    tags = _sealing_tags(stamp)
    if not (tags or classes) or is_sealed(json):
        return json
    try:
        return sealed_json(json, [*classes_of(tags), *classes])
    except EncodingError as error:
        raise NotAccepted(f"An event can't be stored. {error}.") from error


def opened_copy(json: bytes, known: Sequence[Encoded]) -> bytes:
    """Undo `sealed_copy`, if this code can."""
    try:
        return opened_json(json, known)
    except EncodingError as error:
        LOG.error("An event is passed on sealed. %s.", error)
        return json


@lru_cache(256)
def _sealing_tags(stamp: bytes) -> list[str]:
    with suppress(Unconvertible):
        return decoded(stamp).sealed_by if stamp else []
    return []
