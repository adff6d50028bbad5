"""Two companies of one bank that number their entries from 1, and debit the same customers. Not a test."""

from typing import Any

import msgspec

from ropewalk.systems.payments.ach.builder import Addendum, corrected, returned
from ropewalk.systems.payments.processing import messages
from tests.systems.payments.processing.branches import Branches
from tests.systems.payments.processing.town import CAPSTAN, HARBOR, MEADOW, Town, batch_of, file_of

COMPANIES = ("CLUB", "PAPER")
ORIGINAL: dict[str, Any] = {"trace": int(HARBOR[:8]) * 10**7 + 1, "rdfi": int(MEADOW[:8])}


class Billing:
    """The banks, and `last`, the file that was sent last."""

    def __init__(self, town: Town | Branches) -> None:
        self.town, self.sent, self.last = town, 0, b""
        for bank, numbers in ((HARBOR, COMPANIES), (MEADOW, ("ann", "bob"))):
            town.do(messages.OpenInstitution(bank, "BANK"))
            town.do(messages.OpenAccounts([messages.NewAccount(bank, each, overdraft=True) for each in numbers]))
        for each in COMPANIES:
            town.do(messages.OpenOriginator(HARBOR, each, each, each))

    def send(
        self, company: str, *addenda: Addendum, code: int = 27, account: str = "ann", cents: int = 999,
        person: str = "ANN", sender: str = HARBOR, kind: str = "PPD", count: int = 1, **header: Any,
    ) -> int:  # fmt: skip
        """Submit and settle a file of equal entries, and return its number."""
        batch = batch_of(kind, odfi=sender, company=company, name=company, **header)
        for _ in range(count):
            batch.add(
                transaction_code=code, routing_number=MEADOW if sender == HARBOR else HARBOR, account=account,
                amount_cents=cents, individual_name=person, addenda=addenda,
            )  # fmt: skip
        day, letter = divmod(self.sent, 26)
        self.last = file_of(batch, modifier=chr(ord("A") + letter), created=f"2611{day + 1:02}")
        self.sent += 1
        reply = self.town.do(messages.SubmitFile(self.last))
        assert isinstance(reply, messages.FileAccepted), reply
        self.settle()
        return reply.file

    def send_return(self, company: str, reason: str = "R10", **fields: Any) -> int:
        return self.send(company, returned(reason, **ORIGINAL), code=26, sender=MEADOW, **fields)

    def send_correction(self, company: str) -> int:
        return self.send(
            company, corrected("C01", data="77", **ORIGINAL), code=26, sender=MEADOW, cents=0, kind="COR"
        )

    def settle(self) -> None:
        self.town.settle()
        self.town.do(messages.RunWindow())
        self.town.settle()

    def ask(self, query: messages.AnyQuery) -> Any:
        return msgspec.msgpack.decode(self.town.ask(query))

    def states(self, *files: int) -> list[str]:
        """Return the state, reason and marks of each file's first entry."""
        entries = [self.ask(messages.ListEntries(file, limit=1))[0] for file in files]
        return [" ".join(filter(None, [each["state"], each["reason"], *each["marks"]])) for each in entries]

    def balances(self) -> list[int]:
        return [self.ask(messages.GetAccount(HARBOR, each))["balance_cents"] for each in COMPANIES]


def history(town: Town) -> Billing:
    """Settle files 0 to 4: two debits, one to no account, a correction and a large file."""
    billing = Billing(town)
    if town.version >= 9:
        town.do(messages.OpenInstitution(CAPSTAN, "BANK", own_books=True, debit_cap_cents=5))
    billing.send("CLUB")
    billing.send("PAPER")
    billing.send("PAPER", account="nobody", first_sequence=2)
    billing.send_correction("PAPER")
    billing.send("CLUB", code=28, cents=0, count=1_500, first_sequence=4_000)
    return billing
