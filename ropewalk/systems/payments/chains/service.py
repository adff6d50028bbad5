"""Payment chains: a saga across two institutions that holds, credits, settles and notifies.

    payer ──pending──► what its bank owes the other       what the other bank is owed ──► payee
      1 hold                                                2 credit
      3 settle: the pending transfer is posted              4 notify: the event `chain_completed`

Neither bank holds anything for the other. The first reserves its own customer's money, the second pays its own
customer out of what it is owed, and only then does the first settle. A refused step undoes the earlier ones: the hold
is released and the credit is taken back. If the payee no longer has the money, the chain is stuck until an operator
resolves it.

Promise:    a chain's id moves money at most once, for ever; money is held, moved on both sides or on neither, or the
            chain is listed.
Not given:  isolation: a credit is visible even if its chain is later undone.
Checked by: tests/systems/payments/chains/test_chains.py
"""

from functools import lru_cache
from itertools import count
from typing import Annotated, Final

import msgspec

from ropewalk import Publish, Service
from ropewalk.coordination.sagas import Replies, Saga, Step, with_sagas
from ropewalk.core import Call, PartitionId, partition_of
from ropewalk.systems.payments.banks.addresses import shard_of
from ropewalk.systems.payments.chains import messages
from ropewalk.systems.payments.chains.messages import Message, Transfer

AccountId = Annotated[str, msgspec.Meta(pattern="^([1-9][0-9]{0,37}|[12][0-9]{38}|3[0-3][0-9]{37})$")]
"""An account id in decimal. It must be below 3.4e38 to fit in 128 bits."""

Word = Annotated[int, msgspec.Meta(ge=1, le=2**32 - 1)]

_DONE: Final = "created"
_TIMEOUT_S: Final = 60
_TAKEN_BACK_RETRIES: Final = 3


class Chain(msgspec.Struct, frozen=True):
    """A payment between customers of two institutions. `amount` is in the ledger's smallest unit.

    `payer_bank` is the account for what the payer's institution owes the other. `payee_bank` is the account for what
    the payee's institution is owed.
    """

    id: str
    payer: AccountId
    payer_bank: AccountId
    payee_bank: AccountId
    payee: AccountId
    amount: Annotated[int, msgspec.Meta(ge=1, le=2**63 - 1)]
    ledger: Word = 1
    code: Annotated[int, msgspec.Meta(ge=1, le=2**16 - 1)] = 1


def with_chains(payments: Service) -> Service:
    """Add the payment chain saga to a payments service, on the same node."""
    return with_sagas(payments, chain_saga(PartitionId(payments.name, 0, payments.partitions)), has_workers=False)


def chain_saga(place: PartitionId) -> Saga:
    """Return the chain saga for the sharded service identified by `place`."""

    def to_payer(chain: Chain, message: Message) -> Call:
        return _call(place, chain.payer, message)

    def to_payee(chain: Chain, message: Message) -> Call:
        return _call(place, chain.payee, message)

    def debit(chain: Chain) -> Transfer:
        return _transfer(chain, chain.payer, chain.payer_bank)

    def credit(chain: Chain) -> Transfer:
        return _transfer(chain, chain.payee_bank, chain.payee)

    return Saga(
        "chain",
        input=Chain,
        steps=[
            Step(
                "hold",
                do=lambda chain, _: to_payer(chain, messages.Reserve(chain.id, debit(chain))),
                done=_DONE,
                undo=lambda chain, _: to_payer(chain, messages.Release(chain.id)),
                # What was posted meanwhile is given back by the step that posted it.
                undone=lambda reply: reply in (_DONE, "pending_transfer_already_posted"),
                timeout_s=_TIMEOUT_S,
            ),
            Step(
                "credit",
                do=lambda chain, _: to_payee(chain, messages.Pay(chain.id, credit(chain))),
                done=_DONE,
                undo=lambda chain, _: to_payee(chain, messages.TakeBack(chain.id, _reversed(credit(chain)))),
                undone=_DONE,
                timeout_s=_TIMEOUT_S,
                retries=_TAKEN_BACK_RETRIES,
            ),
            Step(
                "settle",
                do=lambda chain, _: to_payer(chain, messages.Settle(chain.id)),
                done=_DONE,
                undo=lambda chain, _: to_payer(chain, messages.GiveBack(chain.id, _reversed(debit(chain)))),
                undone=_DONE,
                timeout_s=_TIMEOUT_S,
            ),
            Step("notify", do=_notify),
        ],
    )


def _notify(chain: Chain, _: Replies) -> Publish:
    return Publish("chain_completed", chain.id, chain)


def _transfer(chain: Chain, debit: str, credit: str) -> Transfer:
    return Transfer(_id(debit), _id(credit), chain.amount, chain.ledger, chain.code)


def _reversed(transfer: Transfer) -> Transfer:
    return msgspec.structs.replace(transfer, debit=transfer.credit, credit=transfer.debit)


def _id(account: str) -> bytes:
    return int(account).to_bytes(16, "little")


def _call(place: PartitionId, account: str, message: Message) -> Call:
    shard = max(0, shard_of(int(account), place))
    return Call(place.service, _key_of(shard, place.partitions), messages.encode(message))


@lru_cache
def _key_of(shard: int, partitions: int) -> str:
    """Return a routing key that maps to this shard. Account ids can't serve: they use another hash."""
    return next(key for key in map(str, count()) if partition_of(key, partitions) == shard)
