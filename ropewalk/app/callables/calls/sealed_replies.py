"""The stored form of a reply that may have `Encoded` fields. The log and the remembered replies have only this form.

    ="admit:Z0FB…" ⏎        the command's name, and its whole reply after each encoding of its result, in Base64
    !{"$sealed": …}" ⏎      any kind of reply of a command that has used a secret: see `calls.secret_copies`

A reply is public JSON, which serializers may have reshaped, so it is encoded as a whole.

Promise:    this form is stored, and no caller gets it.
Checked by: tests/app/database/rows/test_stored_values.py
"""

from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.database.messages import RESULT, RESULT_OUTDATED
from ropewalk.app.database.rows.serialization.data_keys import DataKey, opened_json
from ropewalk.app.database.rows.serialization.encodings import Encoded, EncodingError
from ropewalk.app.database.rows.serialization.sealed_values import is_sealed
from ropewalk.app.errors import AppUsageError
from ropewalk.core.proposal import SEALED


def sealed(command: Function[Any, Any], result: bytes) -> bytes:
    """Return the stored form of a command's result with its mark. Raises AppUsageError."""
    if not (encodings := [each for each in command.results.encodings if each.encode is not None]):
        return result
    stored = result
    try:
        for each in encodings:
            stored = each.encode(stored) if each.encode else stored
        if _decoded(stored, encodings) != result:
            raise ValueError
    except Exception as error:
        mistake = f"The reply of {command.name} can't be encoded ({type(error).__name__})."
        advice = "Both functions of `Encoded` must take any JSON. Otherwise return the row's key."
        raise AppUsageError(f"{mistake} {advice}", where=command.line) from error
    return b'"%b:%b%b' % (command.name.encode(), b64encode(stored), SEALED)


def sealed_whole(key: DataKey, json: bytes) -> bytes:
    """Return the stored form of a reply without its kind, for a command that has used a secret."""
    return json if json.endswith(SEALED) or json.strip() == b"null" else key.sealed(json) + SEALED


def opened(commands: Mapping[str, Function[Any, Any]], reply: bytes, known: Sequence[Encoded] = ()) -> bytes:
    """Return a stored reply as its caller gets it, or `RESULT_OUTDATED` if this code can't decode it."""
    if not reply.endswith(SEALED):
        return reply
    if is_sealed(reply[1:]):
        with suppress(EncodingError):
            return reply[:1] + opened_json(reply[1 : -len(SEALED)], known)
        return RESULT_OUTDATED
    name, _, stored = reply[len(RESULT) + 1 : -len(SEALED)].rpartition(b":")
    declared = commands[name.decode()].results.encodings if name.decode() in commands else []
    # An encoding that is being removed may have been in use.
    for encodings in [each for each in declared if each.encode is not None], declared:
        with suppress(Exception):
            msgspec.json.decode(result := _decoded(b64decode(stored), encodings), type=msgspec.Raw)
            return RESULT + result
    return RESULT_OUTDATED


def _decoded(stored: bytes, encodings: Sequence[Encoded]) -> bytes:
    for each in reversed(encodings):
        stored = each.decode(stored)
    return stored
