"""The failure of a command's answer or cancellation whose text is the id of one run, and the key of another.

The ids for the text's other reading are the *rivals* of a run.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/callables/test_ids_and_keys.py
"""

from typing import Final

AMBIGUOUS: Final = "ambiguous"
"""The reason why the queue has not cancelled a job that has a rival."""


def ambiguity_of(id_: str, rival: str) -> str:
    """Return why a message has changed neither of two runs, with the remedy."""
    first, second = sorted((id_, rival))
    return (
        f"A command has passed a text that is the id of one of the runs {first!r} and {second!r}, and the key of the "
        "other. Neither was changed. Begin the keys of this function with a fixed word."
    )
