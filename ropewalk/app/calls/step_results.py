"""The results of a workflow's steps as its journal has them, so that a table's `upgrade` reaches their rows.

Checked by: tests/app/test_deploys.py, test_type_stamps.py
"""

from contextlib import suppress
from typing import Any

import msgspec

from ropewalk.app.calls.results import ResultCodec
from ropewalk.app.calls.type_stamps import split_result
from ropewalk.app.errors import Refuse
from ropewalk.app.rows.codec import MARK, RowCodec
from ropewalk.app.rows.codecs import INVALID
from ropewalk.app.rows.forms import same
from ropewalk.app.transactions.row_copies import UPGRADES
from ropewalk.app.transactions.transaction import Transaction
from ropewalk.coordination.jobs.limits import JOB_DATA_BYTES_MAX
from ropewalk.coordination.workflows.limits import DATA_BYTES_MAX
from ropewalk.errors import described


def with_stamp_request(results: ResultCodec, arguments: bytes) -> bytes:
    """Return the arguments of a command or query, beginning with `STAMP_REQUEST` if its result has rows.

    Only its transaction knows their upgrades: the caller's replica may lag, and a retry may get an old reply.
    """
    if not (results.codec.classes and results._code.stored_schemas and results._rows.may_stamp()):
        return arguments
    members = msgspec.json.decode(arguments, type=dict[str, msgspec.Raw])
    stamps = msgspec.json.decode(members.pop(UPGRADES, b"{}"))
    return msgspec.json.encode({UPGRADES: {"$result": {}, **stamps}, **members})


def recorded(results: ResultCodec, json: bytes, transaction: Transaction | None = None) -> bytes:
    """Return an encoded result with its rows stamped and in their stored form. Unstamped rows refuse an upgrade."""
    if results.codec.classes and (transaction is not None or results._rows.may_stamp()):
        with suppress(AttributeError, *INVALID):
            stored = results.codec.exact.dump_stored(results.decode_whole(json))
            stamped = results._rows.stamped_result(stored, transaction)
            if is_stamped(stamped) and len(stamped) < min(DATA_BYTES_MAX, JOB_DATA_BYTES_MAX):
                return stamped
    return json


def with_types(results: ResultCodec, json: bytes) -> bytes:
    """Return a step's result with the stamp of its type, if it needs one and has room for it."""
    if results.types.json:
        with suppress(AttributeError, *INVALID):
            stamped = results.types.add_to_result(json)
            # Release 0.4.0 decodes it with the stamp, and then can't tell that validators undo its serializers.
            is_alike = results.codec.is_plain or json.endswith(MARK) or same(*map(results.decode, (json, stamped)))
            if is_alike and len(stamped) < min(DATA_BYTES_MAX, JOB_DATA_BYTES_MAX):
                return stamped
    return json


def read_recorded(results: ResultCodec, json: bytes) -> tuple[Any, bool]:
    """Return the value of a step's result, and whether a row needed an upgrade. Raises one of `INVALID`."""
    json, stamp = split_result(json)
    json, is_upgraded = upgraded(results, json)
    value = results.decode_whole(json)
    if problem := results.lost_field(json, value, stamp):
        value = _revalidated(results, json, stamp, problem)
    if stamp:
        converted = [each.row_type for each in results._code.tables.values() if is_upgraded and each.upgrade]
        try:
            results.types.check(stamp, {"result": value}, converted)
        except Refuse as refusal:
            raise ValueError(refusal.detail) from None
    return value, is_upgraded


def _revalidated(results: ResultCodec, json: bytes, stamp: bytes, problem: str) -> Any:
    """Return a result whose validators accept its former fields and change no other. Raises ValueError."""
    with suppress(*INVALID):
        value = results.decode_validated(json)
        stored, current = map(msgspec.json.decode, (RowCodec.plain(json), results.codec.dump_plain(value)))
        if _agree(stored, current) and not results.lost_field(json, value, stamp, results.decode_validated):
            return value
    raise ValueError(problem)


def _agree(one: Any, other: Any) -> bool:
    """Return True if JSON values are equal in the members that both have."""
    if type(one) is type(other) is dict:
        return all(_agree(one[key], other[key]) for key in one.keys() & other.keys())
    if type(one) is type(other) is list:
        return len(one) == len(other) and all(map(_agree, one, other))
    return bool(one == other)


def is_stamped(json: bytes) -> bool:
    """Return True if `recorded` has stamped this result."""
    return json.endswith(MARK) and UPGRADES.encode() in json


def upgraded(results: ResultCodec, json: bytes) -> tuple[bytes, bool]:
    """Return a `recorded` result for `decode_whole`, and whether a row needed an upgrade. Raises ValueError."""
    try:
        return results._rows.upgraded_result(json) if is_stamped(json) else (json, False)
    except (LookupError, AttributeError, *INVALID) as error:
        raise ValueError(f"Its rows can't be upgraded: {described(error)}") from error
