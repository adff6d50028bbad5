"""OwnTracks' messages, as https://owntracks.org/booklet/tech/json/ describes them, over HTTP or MQTT.

    {"_type": "location", "topic": "owntracks/jane/phone", "lat": 52.5, "lon": 13.4, "tst": 1700000000, "vel": 50}

Only location messages have fixes. Encrypted ones are decrypted or refused, and a device that has a key must use it.
All others are accepted and ignored, including the empty one that deletes a friend.

Checked by: tests/systems/logistics/devices/test_formats.py
"""

from http import HTTPStatus
from typing import Any, Final

import msgspec

from ropewalk.http import Problem, bad_request
from ropewalk.systems.logistics.devices.fields import check_device, decoded, fix_of
from ropewalk.systems.logistics.devices.ignored import OWNTRACKS_TYPES, OnIgnored, discard_ignored
from ropewalk.systems.logistics.devices.marks import (
    OWNTRACKS_TRIGGERS,
    OnAlarm,
    discard_alarm,
    report_alarm,
    with_doubt,
)
from ropewalk.systems.logistics.devices.names import KM_PER_HOUR
from ropewalk.systems.logistics.devices.owntracks_keys import VARIABLE, decrypt, key_of
from ropewalk.systems.logistics.timestamps import ms_in_any, without_rollover
from ropewalk.systems.logistics.tracks.limits import DEVICE_CHARACTERS_MAX, MESSAGE_BYTES_KEPT
from ropewalk.systems.logistics.tracks.messages import Fix, SetAsideMessage


class _Message(msgspec.Struct):
    type: str = msgspec.field(name="_type")
    topic: str | None = None
    tid: str | None = None
    lat: float | None = None
    lon: float | None = None
    tst: float | None = None
    vel: float | None = None
    cog: float | None = None
    alt: float | None = None
    acc: float | None = None
    t: Any = None


class _Encrypted(msgspec.Struct):
    data: str = ""


_ENCRYPTED: Final = msgspec.json.Decoder(_Encrypted)
_MESSAGE: Final = msgspec.json.Decoder(_Message, strict=False)
_LOCATION: Final = "location"


class Unencrypted(Problem):
    """A location that lacks the encryption of its `device`, so anybody may have sent it."""

    def __init__(self, device: str) -> None:
        detail = f"The message is not encrypted with its device's key in {VARIABLE}. Set that key in the app."
        super().__init__(HTTPStatus.BAD_REQUEST, "unencrypted", detail)
        self.device = device


def set_aside(body: bytes, device: str, error: Problem, *, time_ms: int) -> SetAsideMessage:
    """Return the command that lists an unusable message."""
    text = body[:MESSAGE_BYTES_KEPT].decode(errors="replace")
    return SetAsideMessage(device[:DEVICE_CHARACTERS_MAX], time_ms, str(error)[:MESSAGE_BYTES_KEPT], text)


def fixes_in_message(
    body: bytes,
    *,
    now_ms: int,
    topic: str = "",
    user: str = "",
    phone: str = "",
    on_ignored: OnIgnored = discard_ignored,
    on_alarm: OnAlarm = discard_alarm,
) -> list[Fix]:
    """Return a message's fix, or an empty list if it has no position. Raises Problem (400) if it can't be read.

    `topic` is the MQTT topic. Over HTTP, `user` and `phone` come from the request's headers or query.
    """
    named = f"owntracks/{user}/{phone}" if user and phone else ""
    key = None
    while body.strip() and (message := decoded(_MESSAGE, body)).type == "encrypted":
        topic = topic or message.topic or ""
        body, key = decrypt(decoded(_ENCRYPTED, body).data, topic or named), key_of(topic or named)
    if not body.strip():
        return []
    device = topic or message.topic or named or message.tid or ""
    if message.type in OWNTRACKS_TYPES:
        on_ignored(OWNTRACKS_TYPES[message.type], device)
    marks = OWNTRACKS_TRIGGERS.get(message.t, {}) if isinstance(message.t, str) else {}
    if message.type != _LOCATION or (message.lat is None and message.lon is None and not marks):
        return []
    check_device(device)
    if key_of(device) not in (None, key):
        raise Unencrypted(device)
    time_ms = now_ms if message.tst is None else without_rollover(ms_in_any(message.tst), now_ms=now_ms)
    fix = _fix_in(message, device, time_ms)
    if marks:
        report_alarm(marks, device, time_ms, fix, now_ms=now_ms, on_alarm=on_alarm)
        fix = fix and with_doubt(fix, marks)
    return [] if fix is None else [fix]


def _fix_in(message: _Message, device: str, time_ms: int) -> Fix | None:
    if message.lat is None and message.lon is None:
        return None
    if message.lat is None or message.lon is None:
        raise bad_request("The location has only one of lat and lon. Send both.")
    return fix_of(
        device,
        time_ms,
        message.lat,
        message.lon,
        speed=None if message.vel is None else message.vel * KM_PER_HOUR,
        heading=message.cog,
        altitude=message.alt,
        accuracy=message.acc,
    )
