"""The UETRs of payments that were sent without one. Each derives from the debtor's bank and the message id.

So a repeat, a status request, a return and a recall all lead to the same payment, without an index.

Promise:    the derivation never changes: a repeat with another UETR would be paid again.
Checked by: tests/systems/payments/routes/test_without_uetr.py
"""

from hashlib import sha256
from typing import Final
from uuid import UUID

_ENDING: Final = "726f7065776b"
"""The last group of every assigned UETR. These can be predicted, so no other payment may claim one."""


def assigned_uetr(routing: str, message_id: str) -> str:
    """Return the UETR of a bank's payment, in the form of a version 4 UUID, as the schemas demand."""
    return str(UUID(sha256(f"{routing}/{message_id}".encode()).hexdigest()[:20] + _ENDING, version=4))


def is_assigned(uetr: str) -> bool:
    """Return True for a result of `assigned_uetr`."""
    return uetr.endswith(_ENDING)
