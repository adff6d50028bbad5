"""Doubts: a subscriber's notes on an event or message that its handler may misread.

Only the delivery knows the source's history, and only the run knows the code that handles the event, which may be a
later one. So the delivery puts its doubts first in the handler's arguments, and each run decides anew.

Promise:    this form is stored.
Checked by: tests/app/node/background/test_renamed_members.py, test_converted_events.py
"""

from collections.abc import Collection, Mapping
from typing import Any, Final

import msgspec

from ropewalk.app.callables.calls.event_fields import declared_fields, objects_at
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.stamps import Declared

_MEMBER: Final = "$doubts"
_START: Final = b'{"%s":' % _MEMBER.encode()
_MEMBERS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])


class Doubts(msgspec.Struct, frozen=True, omit_defaults=True):
    """The doubts about one event.

    `lost` has the paths of fields that its source has renamed or dropped, each with the member that seems to stand
    for it, if that is the evidence. It has had the source's migrations in `converted`, and lacks the `unconverted`
    ones, unlike the subscriber's first event. If only a later release handles it, it `awaits` that: with its source
    or topic, its kind, and the last release before.
    """

    lost: dict[str, str] = {}
    converted: list[int] = []
    unconverted: list[int] = []
    awaits: tuple[str, str, bytes] | None = None


NO_DOUBTS: Final = Doubts()


def with_doubts(arguments: bytes, doubts: Doubts) -> bytes:
    """Add doubts to a JSON object that has members."""
    if doubts is NO_DOUBTS:
        return arguments
    return b"%s%s,%s" % (_START, msgspec.json.encode(doubts), arguments[1:])


def split_doubts(arguments: bytes) -> tuple[bytes, Doubts]:
    """Undo `with_doubts`."""
    if not arguments.startswith(_START):
        return arguments, NO_DOUBTS
    json = _MEMBERS.decode(arguments)[_MEMBER]
    return b"{" + arguments[len(_START) + len(json) + 1 :], msgspec.json.decode(json, type=Doubts)


def check_lost(lost: Mapping[str, str], declared: Declared, accepted: Collection[str], data: Any, what: str) -> None:
    """Raise Unconvertible if a lost field would get its default. A migration may have resolved the doubt."""
    for field in (each.field for each in declared_fields(declared) if not each.is_required):
        if (member := lost.get(field.path)) is None or field.path in accepted:
            continue
        for each in objects_at(data, field.parent):
            if field.names.isdisjoint(each) and (not member or any(str(name).startswith(member) for name in each)):
                evidence = f"and has {member!r}, so it seems renamed" if member else "which its source has had"
                raise Unconvertible(f"{what} lacks `{field.path}`, {evidence}. {default_advice(field.path)}")


def default_advice(path: str) -> str:
    """Say how to mend a handler's field with a default that its events lack."""
    return (
        f"Correct or remove the field. If its default is right, add accept_dropped=[{path!r}]. "
        "During a rename, read both names, and list both there."
    )
