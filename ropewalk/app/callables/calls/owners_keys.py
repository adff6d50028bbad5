"""Recognizes a tenant's key that has the form of an id, in `cancel`, `forget` and `answer`, which take either.

A keyed run has the id `FUNCTION:KEY`. So with keys such as `TENANT:ID`, each key of a tenant that has the function's
name is also the id of another tenant's run.

    the text                                       names
    begins with the command's owner                only the work with that key
    else, if there is work for only one reading    that work
    else                                           nothing: the queue or the journal makes a dead letter of it

Checked by: tests/app/callables/test_ids_and_keys.py
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final, Protocol

import msgspec

from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.coordination.jobs.shard_marks import unmarked

_GENERATED: Final = re.compile(r"\w+:[0-9a-f]{32}")
_NAME_END: Final = re.compile(r"\W")


class _Command(Protocol):
    @property
    def owner(self) -> Mapping[str, str]: ...


def is_owners_key(text: str, transaction: Transaction, commands: Mapping[str, _Command]) -> bool:
    """Return True if the name at the beginning of a text is the running command's owner, and so no function's."""
    name, key = _NAME_END.split(text, maxsplit=1)[0], text.partition(":")[2]
    for owner in _owners(transaction, commands):
        # If the key in that id begins with the owner and its separator too, both readings name its own work.
        is_own_id = key.startswith(text[: len(owner) + 1])
        if owner.startswith(name) and text.startswith(owner) and not is_own_id:
            return True
    return False


def is_generated(text: str) -> bool:
    """Return True if a text has the form of the id of a run without a key, or with the checksum of one."""
    return _GENERATED.fullmatch(unmarked(text)) is not None


def _owners(transaction: Transaction, commands: Mapping[str, _Command]) -> Iterator[str]:
    if transaction.caller is not None:
        yield from transaction.caller.only.values()
    if (call := transaction.call) is not None and (command := commands.get(call.name)) is not None and command.owner:
        arguments = msgspec.json.decode(call.arguments)
        yield from (value for name in command.owner.values() if isinstance(value := arguments.get(name), str))
