"""Results that outlive a deploy: the stored reply for a retry, and the result of a finished job or workflow.

Their rows are renamed and upgraded when they are read. If that is impossible, the caller gets `RESULT_OUTDATED`.

    a reply        ends with tabs, as many as the last `UpgradeStart.number` of its tables. Callers don't get them
    a run's result has a stamp of `type_stamps`. Without one, it has missed the upgrades that began after its end

Checked by: tests/app/test_stored_results.py
"""

import logging
from collections.abc import Mapping
from contextlib import suppress

from ropewalk.app.calls.results import ResultCodec
from ropewalk.app.calls.step_results import is_stamped
from ropewalk.app.calls.type_stamps import split_result, table_stamps, with_table_stamps
from ropewalk.app.messages import RESULT, RESULT_OUTDATED, UPGRADE_MARK
from ropewalk.app.rows.forms import same
from ropewalk.app.store.schema import Schema
from ropewalk.coordination.jobs.limits import JOB_DATA_BYTES_MAX
from ropewalk.coordination.workflows.limits import DATA_BYTES_MAX
from ropewalk.errors import described

LOG = logging.getLogger("ropewalk")


def marked_reply(results: ResultCodec, reply: bytes, last_upgrades: Mapping[str, int]) -> bytes:
    """Return a new reply that says which upgrades its rows have had, given the number of each table's last one."""
    if b"{" not in reply or is_stamped(reply):
        return reply
    # Later code may declare that any object is a row.
    names = results._rows.tables if results.has_rows else last_upgrades
    return reply + UPGRADE_MARK * max([last_upgrades.get(name, 0) for name in names])


def current_reply(results: ResultCodec, reply: bytes, stored: Schema) -> bytes:
    """Return a stored reply for this code. A step's stamped rows are left to its workflow."""
    if reply.startswith(RESULT) and _loses_field(results, reply[1:].rstrip(UPGRADE_MARK)):
        return RESULT_OUTDATED
    if not (results.has_rows and reply.startswith(RESULT)) or is_stamped(reply):
        return reply
    json, missed = reply[1:].rstrip(UPGRADE_MARK), {}
    number = len(reply) - len(RESULT + json)
    for name, own in results._rows.tables.items():
        if table := stored.tables.get(name):
            pending = {} if own.upgrade_name in ("", *table.upgrades) else {own.upgrade_name: stored.next_upgrade}
            missed[name] = [key for key, each in (table.upgrade_starts | pending).items() if each.number > number]
    if (current := _migrated(results, json, missed)) is None:
        return RESULT_OUTDATED
    return reply if current == json else RESULT + current


def stamped_result(results: ResultCodec, json: bytes) -> bytes:
    """Return a run's result with the stamps of its tables, if it has room for them."""
    stamped = with_table_stamps(json, results._rows) if results.has_rows else json
    return stamped if len(stamped) < min(DATA_BYTES_MAX, JOB_DATA_BYTES_MAX) else json


def current_result(results: ResultCodec, stored: bytes, ended_ns: int) -> bytes | None:
    """Return a finished run's result for this code, or None if its rows can't be migrated."""
    json, stamp = split_result(stored)
    if _loses_field(results, json):
        return None
    if not results.has_rows or is_stamped(json):
        return json
    rows = results._rows
    return _migrated(results, json, rows.upgrades_since(ended_ns) | rows.upgrades_after(table_stamps(stamp)))


def _loses_field(results: ResultCodec, json: bytes) -> bool:
    if results.other_classes and not is_stamped(json):
        # The caller's own decoding reports a result that doesn't fit.
        with suppress(Exception):
            if problem := results.lost_field(json, results.decode(json)):
                LOG.warning("A stored result of type %s can't be read: %s", results.codec.type, problem)
                return True
    return False


def _migrated(results: ResultCodec, json: bytes, missed: Mapping[str, list[str]]) -> bytes | None:
    try:
        current = results._rows.caught_up(json, missed, results.decode)
        if current == json or not any(missed.values()):
            return current
        # Encoding renews the computed fields, but must not apply a serializer twice.
        if not same(value := results.decode(current), results.decode(encoded := results.encode(value))):
            raise ValueError("No upgrade reaches the rows in a result that has a serializer")
        return encoded
    except Exception as error:  # noqa: BLE001 - whatever the app's `upgrade` and validators raise
        LOG.warning("A stored result of type %s can't be migrated: %s", results.codec.type, described(error))
        return None
