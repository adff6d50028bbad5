"""An operator finds and decides an ambiguous return from the command line, across shards."""

from pathlib import Path

from ropewalk.systems.payments.ach.builder import returned
from tests.cli.running import asked, ropewalk, running
from tests.support import patient_httpx as httpx
from tests.systems.payments.processing.billing import ORIGINAL
from tests.systems.payments.processing.town import HARBOR, MEADOW, batch_of, file_of


def test_a_return_of_a_debit_that_was_sent_twice_waits_for_an_operator(tmp_path: Path) -> None:
    options = (
        "--partitions",
        "3",
        "--retention-days",
        "90",
        "--cards-port",
        "0",
        "--cards-key",
        str(tmp_path / "key"),
    )
    debit, back = batch_of("PPD", company="CLUB"), batch_of("PPD", company="CLUB", odfi=MEADOW)
    fields = {"account": "1", "amount_cents": 999, "individual_name": "ANN"}
    debit.add(transaction_code=27, routing_number=MEADOW, **fields)
    back.add(transaction_code=26, routing_number=HARBOR, addenda=[returned("R10", **ORIGINAL)], **fields)
    with (
        running("up", "payments", "--engine", "memory:", *options) as service,
        httpx.Client(base_url=service.url) as http,
    ):
        for bank in (HARBOR, MEADOW):
            http.post("/institutions", json={"routing": bank, "name": "BANK"})
            http.post("/accounts", json=[{"routing": bank, "number": "1", "overdraft": True}])
        http.post(
            "/originators", json={"routing": HARBOR, "company_id": "CLUB", "name": "CLUB", "account_number": "1"}
        )
        files = []
        for modifier, batch in zip("ABC", (debit, debit, back), strict=True):
            files.append(http.post("/files?repeats=warn", content=file_of(batch, modifier=modifier)).json()["file"])
            ropewalk("payments", "ach", "settle", "--url", service.url)
        assert http.get("/reports/progress").json()["entries_held"] == 1
        assert f"{files[0]}/0" in ropewalk("payments", "ach", "held-entries", "--url", service.url).stdout
        [held] = http.get("/held-entries").json()["items"]
        asked(service, "payments", "ach", "match", str(held["number"]), f"{files[0]}/0", "--who", "OLGA")
        ropewalk("payments", "ach", "settle", "--url", service.url)
        states = [http.get(f"/files/{file}/entries").json()["items"][0]["state"] for file in files]
        assert states == ["returned", "posted", "posted"]
        [decided] = http.get("/held-entries").json()["items"]
        assert (decided["state"], decided["who"]) == ("matched", "OLGA")
        assert (
            "does not have the card key" in ropewalk("backup", str(tmp_path / "backup"), "--url", service.url).stdout
        )
