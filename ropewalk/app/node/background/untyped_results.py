"""The result of a step whose annotation leaves types open. It is recorded as a row's `Any` field is.

Checked by: tests/app/callables/workflows/test_step_results.py
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from ropewalk.app.callables.calls.results import ResultCodec
from ropewalk.app.database.rows.arguments.codecs import INVALID, Codec, to_json
from ropewalk.app.database.rows.models.forms import contents, same
from ropewalk.app.errors import line_of
from ropewalk.coordination.jobs.messages import FinalFailure


def encode_with_types(codec: ResultCodec, result: object, step: Callable[..., Any]) -> bytes:
    """Encode a result, as plain JSON if that loses nothing. Raises FinalFailure if it can't be restored."""
    with suppress(*INVALID):
        json = codec.encode_whole(result)
        if same(codec.decode_whole(json), result):
            return json
    with suppress(*INVALID):
        value = _as_declared(codec.codec, result)
        json = codec.codec.exact.dump_stored(value)
        if same(codec.decode_whole(json), value):
            return json
    raise FinalFailure(
        f"The step {step.__name__} ({line_of(step)}) ran, but its result can't be restored with its types. Return "
        "a value that fits its annotation, and that a row could hold."
    )


def _as_declared(codec: Codec, result: object) -> object:
    """Return a result with its annotation's classes, as in place of a dict. Raises ValueError if types get lost."""
    if not codec.classes or codec.fits_exactly(result):
        return result
    converted = codec.exact.validated_copy(result)
    new_texts = _texts(converted) - _texts(result)
    if any(type(each) is not str and to_json(each) in new_texts for each in _scalars(result)):
        raise ValueError("An untyped part has become text")
    return converted


def _texts(value: object) -> Counter[bytes]:
    return Counter(to_json(each) for each in _scalars(value) if type(each) is str)


def _scalars(value: object) -> Iterator[object]:
    inner = contents(value)
    if inner is None:
        yield value
    else:
        for each in inner:
            yield from _scalars(each)
