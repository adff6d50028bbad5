"""Instant payments and statements from the command line, at a service that was brought up with schemas."""

import csv
from collections.abc import Iterator
from io import StringIO
from pathlib import Path

import pytest

from ropewalk.systems.payments.iso20022 import samples
from ropewalk.systems.payments.iso20022.reader import read
from ropewalk.systems.payments.iso20022.schemas import NEEDED
from ropewalk.systems.payments.iso20022.xml_parser import name_of, parse
from tests.cli.running import Running, asked, ropewalk, running
from tests.systems.payments.iso20022.test_schemas import LENIENT, put
from tests.systems.payments.routes.town import open_everything_at

EXAMPLES = Path(__file__).parents[4] / "examples" / "instant"
BARBARA = ("992000231", "20000001")


@pytest.fixture(scope="module")
def service(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    folder = tmp_path_factory.mktemp("schemas")
    for namespace in NEEDED:
        element = "AppHdr" if "head." in namespace else "Document"
        put(folder, namespace, LENIENT.format(namespace=namespace, element=element, inside=""))
    with running("up", "payments", "--engine", "memory:", "--schemas", str(folder)) as service:
        open_everything_at(service.url)
        yield service
        assert service.stop() == 0


def shown(service: Running, *words: str, code: int = 0) -> str:
    done = ropewalk(*words, "--url", service.url)
    assert done.returncode == code, done.stderr + done.stdout
    return done.stdout


def test_messages_are_sent_decided_about_and_shown(service: Running, tmp_path: Path) -> None:
    names = ["pacs.008.xml", "pacs.028.xml", "pacs.004.xml", "camt.056.xml"]
    sent = asked(
        service, "payments", "instant", "send", *(str(EXAMPLES / name) for name in names), "--output", str(tmp_path)
    )
    assert [(each["answer"], each["status"]) for each in sent] == [
        ("pacs.002.001.10", "ACCC"),
        ("pacs.002.001.10", "ACCC"),
        ("pacs.002.001.10", "ACSC"),
        ("camt.029.001.09", "PDCR"),
    ]
    assert read(Path(sent[0]["saved"]).read_bytes()).header is not None
    words = ("payments", "instant", "decide", samples.UETR, "--recall", "--who", "GRACE", "--why", "paid twice")
    assert asked(service, *words)[0]["status"] == "IPAY"
    assert "The recall was already decided: it is accepted." in ropewalk(*words, "--url", service.url).stderr
    [payment] = asked(service, "payments", "instant", "show", samples.UETR)
    assert (payment["returned_cents"], payment["recall"]["outcome"]) == (51_74, "accepted")
    assert [each["uetr"] for each in asked(service, "payments", "instant", "payments", "--status", "ACCC")] == [
        samples.UETR
    ]
    table = shown(service, "payments", "instant", "show", samples.UETR)
    assert "51.74" in table
    assert "ADA TESTER 00" in table
    assert "SAILCLOTH, INVOICE 117" in table
    assert "recall accepted" in table
    assert "paid twice" in table


def test_a_rejection_and_faults_are_told_and_are_the_exit_code(service: Running, tmp_path: Path) -> None:
    nobody, broken = str(EXAMPLES / "pacs.008-to-nobody.xml"), str(EXAMPLES / "broken.xml")
    [rejected] = asked(service, "payments", "instant", "send", nobody, code=1)
    assert (rejected["status"], rejected["reasons"]) == ("RJCT", "AC03 (invalid creditor account number)")
    [refused] = asked(service, "payments", "instant", "send", broken, code=2)
    assert [fault["line"] for fault in refused["faults"]] == [44, 54, 29]
    [unreadable] = asked(service, "payments", "instant", "send", str(tmp_path / "absent.xml"), code=2)
    assert unreadable["status"] == "unreadable"
    table = shown(service, "payments", "instant", "send", broken, code=2)
    assert "uuidgen --random" in table
    assert asked(service, "payments", "instant", "payments", "--limit", "1")[0]["reason"] == "AC03"


def test_a_policy_lets_payments_wait(service: Running, tmp_path: Path) -> None:
    told = shown(service, "payments", "instant", "policy", *BARBARA, "--arrivals", "ask", "--who", "OPS")
    assert told == "arrivals: ask\n"
    assert asked(service, "payments", "instant", "policy", *BARBARA, "--arrivals", "ask", "--who", "OPS")[0][
        "repeated"
    ]
    waiting = tmp_path / "waiting.xml"
    uetr = samples.UETR.replace("2a01", "2a07")
    waiting.write_bytes(samples.credit_transfer().replace(samples.UETR.encode(), uetr.encode()))
    assert asked(service, "payments", "instant", "send", str(waiting))[0]["status"] == "PDNG"
    words = ("payments", "instant", "decide", uetr, "--reject", "BE04", "--who", "GRACE")
    assert asked(service, *words)[0]["reasons"] == "BE04 (missing creditor address)"
    asked(service, "payments", "instant", "policy", *BARBARA, "--arrivals", "accept", "--who", "OPS")


def test_an_ignored_element_is_a_warning_and_no_failure(service: Running, tmp_path: Path) -> None:
    copy = tmp_path / "copy.xml"
    copy.write_bytes(samples.credit_transfer().replace(b"<Dbtr>", b"<InstrForNxtAgt/><Dbtr>"))
    [warning] = asked(service, "payments", "instant", "send", str(copy))[0]["warnings"]
    assert warning.startswith("CdtTrfTxInf/InstrForNxtAgt was ignored")
    assert ropewalk("payments", "instant", "send", str(copy), "--url", service.url).stderr == f"{copy}: {warning}\n"
    assert "<Ustrd>SAILCLOTH" in shown(service, "payments", "instant", "fetch", samples.UETR)


def test_a_statement_is_printed_as_camt_053_and_as_csv(service: Running) -> None:
    camt = shown(service, "payments", "ledger", "statement", *BARBARA, "--format", "camt053")
    assert name_of(parse(camt.encode())[0]) == "BkToCstmrStmt"
    rows = list(
        csv.DictReader(StringIO(shown(service, "payments", "ledger", "statement", *BARBARA, "--format", "csv")))
    )
    assert rows[0]["balance"] == "5000.00"
    none = shown(service, "payments", "ledger", "statement", *BARBARA, "--format", "csv", "--from", "2100-01-01")
    assert len(none.splitlines()) == 1


def test_a_folder_that_lacks_a_schema_is_told_before_anything_is_served(tmp_path: Path) -> None:
    done = ropewalk("up", "payments", "--engine", "memory:", "--schemas", str(tmp_path))
    assert done.returncode == 1
    assert f"{tmp_path} has no schema of head.001.001.02, pacs.008.001.08" in done.stderr
