"""Incremental authorisations that arrive in one record are linked together."""

from ropewalk.systems.payments.cards.holds import link_increments
from ropewalk.systems.payments.cards.postings import Purpose, index_entry
from tests.systems.payments.cards.story import Story

OPENING = "bank\naccount 7 300\ncard 1 7\naccount 8 300\ncard 2 8\naccount 9 300\ncard 3 9"
HOLDS = """authorise 1 1 10 reference=1
authorise 2 1 10 reference=1
authorise 3 2 20 reference=2
authorise 4 3 30 reference=3
authorise 5 1 10 reference=1
authorise 6 2 20 reference=2
authorise 7 3 30 reference=4"""
BILLS = """complete 8 1 30 reference=1 approval=123456
complete 9 2 40 reference=2 approval=123456
complete 10 3 30 reference=3 approval=123456"""


class Recording(Story):
    """A story that keeps the commands of its messages."""

    def __init__(self) -> None:
        super().__init__()
        self.run(OPENING)
        self.commands, do = [], self.bank.do
        self.bank.do = lambda command: self.commands.append(command) or do(command)


def test_increments_of_several_holds_in_one_record_each_add_up_with_their_own() -> None:
    singly, together = Recording(), Recording()
    singly.run(HOLDS)
    together.bank.batch(singly.commands)
    assert together.run(BILLS) == singly.run(BILLS) == "0230 8: 00\n0230 9: 00\n0230 10: 00"
    assert [together.bank.balance(slot) for slot in range(3)] == [(27_000, 0), (26_000, 0), (27_000, 3_000)]


def test_a_reference_that_the_ledger_refused_for_another_reason_links_nothing() -> None:
    bank = Recording().bank
    refused = index_entry(Purpose.REFERENCE, 1, 0, target=2)
    before = bank.machine.digest()
    link_increments(bank.ledger, [refused], time_ns=bank.time_ns)
    assert bank.machine.digest() == before
