"""An app with a followed table, and a relay whose batches come from the test."""

from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App, Flow
from ropewalk.app.data_tools.link import start_checks
from ropewalk.app.data_tools.link.receiver import LinkReceiver
from ropewalk.app.node.background.event_delivery import wait_for_inbox
from ropewalk.app.state_machine.followed_tables.messages import LinkedCall, RowDeletion, RowUpsert
from tests.support.dead_letters import listed_aside


@dataclass
class Customer:
    id: int
    email: str | None
    tags: list[str] = field(default_factory=list)


@dataclass
class Rental:
    id: str
    runs: int = 0


def rentals(*, follows="customer", row=Customer, hides=True, version=1, **options):
    app, mails = App("rentals", schema_version=version), []
    customers, rented = app.table(row, name="Customer", follows=follows, **options), app.table(Rental)
    by_email = customers.unique("email")

    @app.command
    def rent(id: str, customer: int) -> None:
        _ = customers[customer]
        (rented.get(id) or rented.add(Rental(id))).runs += 1

    @app.command(internal=hides)
    def waive(id: str) -> None:
        rented.add(Rental(id))

    @app.command
    def rename(customer: int, email: str) -> None:
        customers[customer].email = email

    @app.job
    async def mail(text: str) -> None:
        mails.append(text)

    @app.workflow
    async def welcome(flow: Flow, text: str) -> None:
        await flow.do(mail, text)

    @app.query
    def emails() -> dict[int, str | None]:
        found = {each.id: each.email for each in customers}
        assert len(found) == len(customers)
        assert {each.id: each.email for each in by_email.find()} == {
            id_: each for id_, each in found.items() if each is not None
        }
        return found

    @app.query
    def email_of(id: int) -> str | None:
        return customers[id].email

    @app.query
    def holder_of(email: str) -> int | None:
        return (found := by_email.get(email)) and found.id

    @app.query
    def runs() -> dict[str, int]:
        return {each.id: each.runs for each in rented}

    return SimpleNamespace(**locals())


def raw(**members):
    return msgspec.Raw(msgspec.json.encode(members))


def put(id_, email=None, *, was=None, **columns):
    row = raw(**{"id": id_, "email": email, "tags": [], **columns})
    return RowUpsert("customer", row) if was is None else RowUpsert("customer", row, raw(id=was))


def delete(id_):
    return RowDeletion("customer", raw(id=id_))


def call(name, **arguments):
    return LinkedCall(name, raw(**arguments))


class Relay(LinkReceiver):
    def __init__(self, node):
        super().__init__(node)
        self.node = node

    async def send(self, *entries):
        await self.deliver(self.state.batch + 1, "token", entries)
        await wait_for_inbox(self.node)

    async def copy_of(self, *upserts):
        async def pages():
            yield [bytes(each.row) for each in upserts]

        await self.copy("customer", pages())

    @property
    def machine(self):
        return self.node.replicas[0].partition.machine

    @property
    def findings(self):
        return " ".join(each.text for each in self.machine.findings(0) if each.kind == "link")

    @property
    def letters(self):
        return [each.error for each in listed_aside(self.node)]


@asynccontextmanager
async def linked(code, engine="memory:", **options):
    # The test is the link, which the start can't know.
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(start_checks, "_is_running", lambda _: False)
        async with code.app.open(engine, **options) as node:
            await (relay := Relay(node)).read()
            yield relay


APP, MOVED = rentals().app, rentals(follows=None).app
