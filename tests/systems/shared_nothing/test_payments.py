"""Payments on machines that share only the access folder and the card key."""

import secrets

import pytest

from ropewalk.host.ports import claim_ports
from ropewalk.systems.payments.cards.tokens import card_number
from tests.support.preloaded import ROOT
from tests.support.waiting import until_sync
from tests.systems.shared_nothing.machines import PAUSE_S, Machine, cluster_in, through_replacements

HARBOR = "991000122"
MEADOW = "992000231"
PAYROLL = (ROOT / "examples/ach/payroll.ach").read_text()
INSTANT = (ROOT / "examples/instant/pacs.008.xml").read_text()
UETR = "5f0a7c52-3f0e-4d0c-9c7c-0d4f1f6b2a"


def open_banks(node):
    for routing in HARBOR, MEADOW:
        node.post("/institutions", {"routing": routing, "name": f"BANK {routing}"})
    numbers = ("1000", "20000000", "cards", "savings")
    node.post("/accounts", [{"routing": HARBOR, "number": each, "overdraft": True} for each in numbers])
    node.post("/accounts", [{"routing": MEADOW, "number": "20000001"}])
    node.post(
        "/originators", {"routing": HARBOR, "company_id": "1990000001", "name": "ROPE", "account_number": "1000"}
    )
    node.post(f"/institutions/{HARBOR}/card-programmes", {"bin": "991234"})


def card(number):
    return card_number(f"991234{number:09}")


def account(node, number):
    return node.get(f"/institutions/{HARBOR}/accounts/{number}")


@pytest.mark.third_tier
def test_payments_survives_the_replacement_of_every_machine(tmp_path):
    [cards_port] = claim_ports(1)
    windows = []

    def purchase(node, number):
        words = ("payments", "cards", "authorise", card(number), 1, "--purchase")

        def answer():
            output = acquirer.attempt(*words, "--address", f"{node.host}:{cards_port}")[1]
            return "Connect call failed" not in output and output

        # A node opens its card port once it has checked its key, which may be after it is healthy.
        return until_sync(answer, every_s=PAUSE_S)

    def write(node, number):
        node.post(
            f"/institutions/{HARBOR}/cards", [{"number": card(number), "account_number": "cards", "expires": "4912"}]
        )
        debit, credit = (account(node, each)["ledger_id"] for each in ("1000", "savings"))
        transfer = {"debit_account_id": debit, "credit_account_id": credit, "amount": "7", "ledger": 840, "code": 1}
        node.post("/ledger/transfers", [{"id": str(number + 1), **transfer}])
        message = INSTANT.replace(f"{UETR}01", f"{UETR}{number:02}").replace("HARBOR0001", f"HARBOR{number:04}")
        node.ask("POST", "/instant/messages", content=message, headers={"Content-Type": "application/xml"})
        node.post("/files?repeats=warn", content=PAYROLL.replace("0900A", f"09{number:02}A"))
        windows.append(node.post("/windows", {"through_ns": 2**62})["window"])
        until_sync(lambda: node.get(f"/windows/{windows[-1]}")["closed_ns"], every_s=PAUSE_S)

    def read(node, count):
        assert "card_key" not in node.attention()
        assert "00 approved" in purchase(node, count // 2)
        assert account(node, "savings")["balance_cents"] == 7 * count
        for path in "/files", f"/institutions/{HARBOR}/cards":
            assert len(node.get(path)["items"]) == count
        for number in range(count):
            node.wait_for(f"/instant/payments/{UETR}{number:02}", "ACCC")
        for window in windows:
            assert node.get(f"/windows/{window}")["closed_ns"]
        books = node.get("/reports/trial-balance")
        assert books["debit_cents"] == books["credit_cents"] > 0

    with cluster_in(tmp_path) as cluster:
        operator = cluster.operator
        (operator.work / "card.key").write_text(f"{secrets.token_hex(32)}\n")
        cluster.copied = ["card.key"]
        cluster.start("payments", "--partitions", 2, "--cards-port", cards_port)
        first = cluster.nodes[0]
        operator.run("access", "certify", "acquirer", "--folder", "acc")
        operator.run("access", "grant", "cert:acquirer", "--role", "client", "--url", first.url)
        acquirer = Machine(tmp_path / "acquirer")
        acquirer.environment["ROPEWALK_CA"] = str(cluster.ca)
        acquirer.environment["ROPEWALK_CLIENT_CERT"] = str(operator.work / "acc/acquirer.pem")
        open_banks(first)
        through_replacements(cluster.nodes, cluster.replace, write, read)
        until_sync(cluster.is_verified, every_s=PAUSE_S)

        # The operator forgets the key on the next new machine, which opens the sealed one in the log.
        cluster.copied = []
        cluster.replace(first)
        assert "card_key" not in first.attention()
        assert "00 approved" in purchase(first, 0)
