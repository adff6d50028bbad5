"""A file for another operator or with foreign amounts is refused, and an OFAC suspect waits for an operator."""

import pytest

from ropewalk.systems.payments.ach import read
from ropewalk.systems.payments.ach.columns import routing_of
from ropewalk.systems.payments.ach.layouts import FILE_HEADER, IAT_BATCH_HEADER, IAT_ENTRY
from ropewalk.systems.payments.banks.messages import OpenInstitution
from ropewalk.systems.payments.processing.messages import FileAccepted, SubmitFile
from ropewalk.systems.payments.rule_versions import ACH_FILES_ARE_SCREENED
from ropewalk.systems.payments.service import payments_with
from tests.runtime.served import client_of
from tests.support.waiting import until
from tests.systems.payments.processing.test_ignored import changed
from tests.systems.payments.processing.town import HARBOR, Town
from tests.systems.payments.routes.town import told

SUSPECT = changed("IAT", IAT_ENTRY, 3, gateway_ofac_indicator="1")


def exchanged(indicator: str, source: str, target: str) -> bytes:
    currencies = {"iso_originating_currency_code": source, "iso_destination_currency_code": target}
    return changed("IAT", IAT_BATCH_HEADER, 2, foreign_exchange_indicator=indicator, **currencies)


@pytest.mark.parametrize(
    ("content", "field"),
    [
        (changed("PPD", FILE_HEADER, 1, immediate_destination=" 091000080"), "immediate_destination"),
        (changed("PPD", FILE_HEADER, 1, immediate_destination=f" {HARBOR}"), ""),
        (exchanged("FF", "EUR", "EUR"), "iso_destination_currency_code"),
        (exchanged("VF", "USD", "EUR"), "iso_destination_currency_code"),
        (exchanged("FV", "USD", "EUR"), ""),
        (exchanged("FV", "CAD", "USD"), ""),
    ],
    ids=["for FedACH", "for its bank", "euros", "fixed euros", "outbound", "inbound"],
)
def test_a_file_is_refused_by_its_field_but_not_in_an_older_record(content: bytes, field: str) -> None:
    town = Town()
    town.do(OpenInstitution(HARBOR, "BANK", own_books=True))
    reply = town.do(SubmitFile(content))
    assert [each.field for each in getattr(reply, "errors", ())] == field.split()
    town.version = ACH_FILES_ARE_SCREENED - 1
    assert isinstance(town.do(SubmitFile(content)), FileAccepted)


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("shards", "decision", "state"),
    [
        (1, "pay", "posted"),
        (1, "reject", "returned"),
        (3, "pay", "posted"),
        (3, "reject", "returned"),
        (1, "", "posted"),
    ],
)
async def test_a_suspect_waits_for_an_operator_unless_its_bank_has_its_own_books(shards, decision, state) -> None:
    contents = read(SUSPECT).file
    receiver, number = routing_of(int(contents.entries["rdfi"][0])), contents.record(3)["dfi_account_number"].strip()
    async with client_of(payments_with(shards=shards)) as (client, node):
        assert shards == 1 or node.partition_of(HARBOR) != node.partition_of(receiver)

        async def settled() -> dict:
            window = (await client.post("/windows", json={})).json()["window"]

            async def is_closed() -> bool:
                return bool((await client.get(f"/windows/{window}")).json()["closed_ns"])

            await until(is_closed)
            return (await client.get(f"/files/{file}/entries")).json()["items"][0]

        for bank, own_books in (HARBOR, True), (receiver, not decision):
            await told(
                client,
                "/institutions",
                {"routing": bank, "name": "B", "own_books": own_books, "debit_cap_cents": None},
            )
        if decision:
            await told(client, "/accounts", [{"routing": receiver, "number": number}])
        file = (await client.post("/files", content=SUSPECT)).json()["file"]
        if decision:
            assert (await settled())["state"] == "pending"
            [held] = (await client.get("/held-entries")).json()["items"]
            assert held["is_suspect"]
            original = {"file": file, "row": 0} if decision == "pay" else None
            await told(client, f"/held-entries/{held['number']}/decision", {"original": original, "who": "OLGA"})
        entry = await settled()
        assert (entry["state"], entry["reason"]) == (state, "R16" if state == "returned" else "")
        account = await client.get(f"/institutions/{receiver}/accounts/{number if decision else 'OMNIBUS'}")
        assert account.json()["balance_cents"] == (
            10_00 if state == "posted" else 5_00
        )  # The other entry is not marked.
