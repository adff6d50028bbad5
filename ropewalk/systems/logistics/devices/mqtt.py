"""Ingestion of OwnTracks messages over MQTT, from the topics `owntracks/#`.

Promise:    a message is acknowledged once its fix is durable. An unreadable one is set aside and acknowledged too,
            since it would otherwise be redelivered forever.
Checked by: tests/systems/logistics/devices/test_mqtt.py
"""

import logging
from collections.abc import Sequence
from typing import Final

from ropewalk.access import access_of
from ropewalk.core import STALLED_S, Finding
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host import now_ns
from ropewalk.http import IgnoredElement, Problem
from ropewalk.net import MqttHandler, MqttServer, Publish
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.logistics.devices.ignored import report_ignored_of_devices
from ropewalk.systems.logistics.devices.owntracks import fixes_in_message, set_aside
from ropewalk.systems.logistics.devices.owntracks_keys import configured_keys
from ropewalk.systems.logistics.stages import Runs
from ropewalk.systems.logistics.tracks.ingest import add_fixes, discard_fixes, raise_alarms
from ropewalk.systems.logistics.tracks.messages import RaiseAlarm, SetAsideMessage

LOG = logging.getLogger("ropewalk")

TOPICS: Final = "owntracks/#"
CLIENT: Final = "ropewalk-logistics"


def reports_of(url: str) -> Runs:
    """Return a background task that ingests reports from an MQTT server. Raises Rejected for a bad URL or keys."""
    configured_keys()
    server = MqttServer.at(url, client=CLIENT)

    async def follow(tracks: ServiceHandle) -> None:
        if access_of(tracks) is not None:
            LOG.warning(
                "Access control does not cover MQTT: any client that may publish to %s can report for any device. "
                "Make the broker restrict each device to its own topic.",
                TOPICS,
            )
        with tracks.cluster.attention.reporting() as reporter:

            def report(failure: str) -> None:
                if failure:
                    problem = "No positions arrive from the MQTT broker."
                    action = "Start the broker, or correct --mqtt."
                    reason = f"The connection has failed: {failure.rstrip('.')}."
                    reporter.report(Finding("mqtt", tracks.name, problem, reason, action, patience_s=STALLED_S))
                else:
                    reporter.clear()

            await server.follow(TOPICS, keep_in(tracks), state=report, has_run_before=await _may_have_data(tracks))

    return follow


async def _may_have_data(tracks: ServiceHandle) -> bool:
    """Return False if no partition has ever published an event, as in a new system."""
    try:
        for partition in tracks.partitions:
            if (await partition.read_events(None)).last:
                return True
    except NotAccepted, OutcomeUnknown:
        return True
    return False


def keep_in(tracks: ServiceHandle) -> MqttHandler:
    """Return a handler that adds the GPS fixes in messages. A retry with the same batch produces identical fixes."""
    latest: Sequence[Publish] = ()
    now_ms = 0

    async def keep(messages: Sequence[Publish]) -> None:
        nonlocal latest, now_ms
        if messages is not latest:
            latest, now_ms = messages, now_ns() // 1_000_000
        fixes, unreadable, alarms = [], list[SetAsideMessage](), list[RaiseAlarm]()
        ignored: dict[IgnoredElement, str] = {}
        for message in messages:
            try:
                fixes += fixes_in_message(
                    message.payload,
                    now_ms=now_ms,
                    topic=message.topic,
                    on_ignored=ignored.__setitem__,
                    on_alarm=alarms.append,
                )
            except Problem as error:
                unreadable.append(set_aside(message.payload, message.topic, error, time_ms=now_ms + len(unreadable)))
        report_ignored_of_devices(tracks, ignored)
        if unreadable:
            more = f" So are {len(unreadable) - 1} more." if len(unreadable) > 1 else ""
            last = unreadable[-1]
            LOG.warning("A message of MQTT can't be read and is set aside. %s: %s%s", last.device, last.reason, more)
            await discard_fixes(tracks, unreadable)
        await raise_alarms(tracks, alarms)
        if fixes:
            await add_fixes(tracks, fixes, is_from_device=True)

    return keep
