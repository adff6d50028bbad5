"""On a slow machine the demonstration takes longer, and comes to the same."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, cast

import msgspec

from ropewalk.errors import OutcomeUnknown
from ropewalk.runtime.node.node import Node
from ropewalk.systems.payments.ach.samples import ACCOUNTS
from ropewalk.systems.payments.banks.views import AccountView
from ropewalk.systems.payments.cards.client import CardClient, connected_cards
from ropewalk.systems.payments.cards.specification import load_specification
from ropewalk.systems.payments.demo.scenario import DemoBank, DemoTerminal
from tests.support import patient_httpx as httpx
from tests.systems.payments.cards.served import card_port, management

VIEW = {
    each.name: {"str": "1", "int": 0, "bool": False}.get(getattr(each.type, "__name__", ""))
    for each in msgspec.structs.fields(AccountView)
}


def twice(statuses: list[str | int]) -> tuple[tuple[str, str], list[tuple[str, str]]]:
    """What becomes of a transfer sent twice, when that is answered; the ids and keys that were sent."""
    sent: list[tuple[str, str]] = []

    def answer(request: httpx.Request) -> httpx.Response:
        if request.method == "GET":
            return httpx.Response(200, json=VIEW)
        sent.append((msgspec.json.decode(request.content)[0]["id"], request.headers["idempotency-key"]))
        status = statuses.pop(0)
        if status == "no answer":
            raise httpx.ReadTimeout("", request=request)
        if isinstance(status, int):
            return httpx.Response(status, json={})
        return httpx.Response(200, json={"results": [{"status": status}]})

    async def run() -> tuple[str, str]:
        async with httpx.AsyncClient(transport=httpx.MockTransport(answer), base_url="http://demo") as client:
            bank = DemoBank(cast(Node, None), client)
            return await bank.transfer_twice(1, payer=ACCOUNTS[0], payee=ACCOUNTS[1], cents=5)

    return asyncio.run(run()), sent


def test_a_transfer_that_was_not_decided_in_time_is_made_with_a_new_id() -> None:
    both, sent = twice(["not_decided_in_time", "created", "not_decided_in_time", "exists"])
    assert both == ("created", "exists")
    assert [number for number, _ in sent] == ["1", "2", "2", "2"]


def test_a_transfer_that_is_undecided_is_asked_about() -> None:
    both, sent = twice(["prepared", "exists_undecided", "exists", "exists"])
    assert both == ("created", "exists")
    assert {number for number, _ in sent} == {"1"}


def test_what_gets_no_answer_is_asked_again_with_the_same_key() -> None:
    both, sent = twice([504, 503, "no answer", "created", "exists"])
    assert both == ("created", "exists")
    assert len({key for _, key in sent[:4]}) == 1
    assert sent[4][1] != sent[3][1]


def test_a_card_message_without_an_answer_is_sent_again() -> None:
    asked: list[object] = []
    answers: list[Callable[[], dict[str, str]]] = [
        lambda: _raise(OutcomeUnknown("late")), lambda: {"39": "91"}, lambda: {"39": "00"},
    ]  # fmt: skip

    class Slow:
        async def ask(self, fields: object) -> Any:
            asked.append(fields)
            return answers.pop(0)()

    answer, _ = asyncio.run(DemoTerminal(cast(CardClient, Slow())).ask("0100", 5))
    assert answer["39"] == "00"
    assert asked[0] == asked[1] == asked[2]


def test_a_card_message_is_sent_on_a_new_connection_if_the_port_closed_the_first() -> None:
    specification = load_specification("1987-ascii")
    clients: list[CardClient] = []

    async def main() -> str:
        async with card_port(connections_max=1) as (_, address):

            @asynccontextmanager
            async def connect() -> AsyncIterator[CardClient]:
                async with connected_cards(*address, specification) as client:
                    if not clients:
                        # The port closes the silent connection to make room for this one.
                        async with connected_cards(*address, specification) as other:
                            await other.ask(management("301"))
                    clients.append(client)
                    yield client

            answer, _ = await DemoTerminal(connect).ask("0100", 5)
            return answer["t"]

    assert asyncio.run(main()) == "0110"
    assert len(clients) > 1


def _raise(error: Exception) -> dict[str, str]:
    raise error
