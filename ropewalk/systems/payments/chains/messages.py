"""Messages from a payment chain to an institution's ledger: a prefix byte, then MessagePack.

    first institution      Reserve  Release                     Settle  GiveBack
    second institution                        Pay  TakeBack

The reply is a status of the ledger in lower case: `created` if it was done.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/payments/chains/test_chains.py
"""

from typing import Final

import msgspec

from ropewalk.systems.payments.codec import Coding

CHAINS: Final = b"\xc4"
"""The prefix byte of all chain messages."""


class Transfer(msgspec.Struct, frozen=True, array_like=True):
    """A transfer within one institution. Account ids are in global form, in 16 bytes."""

    debit: bytes
    credit: bytes
    amount: int
    ledger: int
    code: int


class Reserve(msgspec.Struct, frozen=True, array_like=True, tag="reserve"):
    """Reserve the payer's money as a pending transfer."""

    chain: str
    transfer: Transfer


class Release(msgspec.Struct, frozen=True, array_like=True, tag="release"):
    """Void the pending transfer."""

    chain: str


class Pay(msgspec.Struct, frozen=True, array_like=True, tag="pay"):
    """Pay the payee."""

    chain: str
    transfer: Transfer


class TakeBack(msgspec.Struct, frozen=True, array_like=True, tag="take_back"):
    """Reverse the payment to the payee. If the payee lacks the funds, this is refused and can be retried."""

    chain: str
    transfer: Transfer


class Settle(msgspec.Struct, frozen=True, array_like=True, tag="settle"):
    """Post the pending transfer."""

    chain: str


class GiveBack(msgspec.Struct, frozen=True, array_like=True, tag="give_back"):
    """Refund the posted amount to the payer."""

    chain: str
    transfer: Transfer


Message = Reserve | Release | Pay | TakeBack | Settle | GiveBack

_MESSAGES: Final = Coding[Message](CHAINS, Message, name="a message of a chain")

encode: Final = _MESSAGES.encode
decode: Final = _MESSAGES.decode
