"""The explanation for a command that a leader of release 0.9.0 can't decode.

Checked by: tests/systems/payments/routes/test_instant_answers.py
"""

from collections.abc import Iterator
from contextlib import contextmanager

from ropewalk.errors import Rejected


@contextmanager
def advising_upgrade() -> Iterator[None]:
    """Add advice to a leader's rejection of a newer command. Specific refusals pass unchanged."""
    try:
        yield
    except Rejected as error:
        if type(error) is not Rejected:
            raise
        raise Rejected(
            f"The shard's leader refused this, and changed nothing ({error}). "
            "If it runs an earlier release of Ropewalk, upgrade all nodes, and try again."
        ) from error
