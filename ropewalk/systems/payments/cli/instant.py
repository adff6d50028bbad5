"""`ropewalk payments instant`: send ISO 20022 messages, and accept or reject pending payments.

Checked by: tests/systems/payments/cli/test_instant.py
"""

import sys
from pathlib import Path
from typing import Final

import click
import httpx
import msgspec

from ropewalk.cli import (
    READ_ERRORS,
    CommandClient,
    Denied,
    Group,
    Json,
    Refusal,
    actor_options,
    default_limit_option,
    describe_read_error,
    foreign_response_error,
    json_with,
    moment,
    print_json,
    print_result,
    print_rows,
    print_table,
    say,
    say_document,
    source_of,
    unpacked,
    with_client,
)
from ropewalk.systems.payments.cli.remittance import Purpose, with_purpose

_XML: Final = "application/xml"

_ANSWER_TITLES: Final = {
    "name": "message",
    "answer": "answer",
    "status": "status",
    "reasons": "reasons",
    "detail": "",
}
_PAYMENT_TITLES: Final = {
    "uetr": "UETR", "status": "status", "reason": "reason", "amount_cents": "amount", "returned_cents": "returned",
    "debtor_account": "debtor", "creditor_account": "creditor", "end_to_end_id": "end to end",
}  # fmt: skip
_INBOX_TITLES: Final = {
    "uetr": "UETR", "waits": "waits", "amount_cents": "amount", "debtor_routing": "from", "creditor_account": "to",
}  # fmt: skip
_PURPOSE_TITLES: Final = {"debtor_name": "from", "creditor_name": "to", "remittance": "for"}
_FAULT_TITLES: Final = {"line": "line", "element": "element", "message": "fault", "advice": "what to do"}
_NOTE_TITLES: Final = {"time": "time", "what": "what", "who": "who", "why": "why"}


_PAYMENT: Final = json_with(uetr=str, status=str)
_WITH_HISTORY: Final = json_with(uetr=str, status=str, history=[json_with(time_ns=int)], **Purpose.__annotations__)


instant = Group("instant", help="Send instant payments as ISO 20022 messages, and decide about them.")


@instant.command()
@click.argument("files", metavar="FILE...", nargs=-1, required=True, type=click.Path(path_type=Path))
@click.option("--output", type=click.Path(file_okay=False, path_type=Path), help="Save the answers in this folder.")
@with_client
def send(client: CommandClient, files: tuple[Path, ...], *, output: Path | None, as_json: bool) -> None:
    """Send messages, and show the answers.

    Each FILE is one message, and may be gzipped; - is standard input. It is safe to send one again.

    Exits with 0 if none is rejected, 1 if any is, and 2 if any can't be read.
    """
    code = 0
    for row in (_sent(client, file, output) for file in files):
        code = max(code, _code_of(row))
        _print_answer(row, as_json=as_json)
    sys.exit(code)


@instant.command()
@click.option("--status", help="Show only payments in this status: PDNG, ACCC or RJCT.")
@default_limit_option
@with_client
def payments(client: CommandClient, *, status: str | None, limit: int, as_json: bool) -> None:
    """List payments, newest first."""
    rows = client.rows("/instant/payments", _PAYMENT, status=status, limit=limit)
    print_rows(_PAYMENT_TITLES, rows, as_json=as_json)


@instant.command()
@click.argument("uetr")
@with_client
def show(client: CommandClient, uetr: str, *, as_json: bool) -> None:
    """Show a payment: between whom, for what, and its history."""
    payment = client.get(f"/instant/payments/{uetr}", _WITH_HISTORY)
    if as_json:
        print_json(payment)
    else:
        print_table(_PAYMENT_TITLES, [payment])
        print_table(_PURPOSE_TITLES, [with_purpose(payment)])
        print_table(_NOTE_TITLES, [{**note, "time": moment(note["time_ns"])} for note in payment["history"]])


@instant.command()
@click.argument("uetr")
@click.option("--recall", is_flag=True, help="Decide about the recall of the payment, not about the payment.")
@click.option(
    "--reject",
    "reason",
    default="",
    help="Reject it with this reason code, for example AC06. Without this option it is accepted.",
)
@actor_options()
@with_client
def decide(client: CommandClient, uetr: str, *, recall: bool, reason: str, who: str, why: str, as_json: bool) -> None:
    """Accept or reject a payment that waits for a decision."""
    path = f"/instant/payments/{uetr}{'/recall' if recall else ''}/decision"
    body = msgspec.json.encode({"accept": not reason, "who": who, "why": why, "reason": reason})
    response = client.exchange(path, body, media="application/json")
    _print_answer({"name": uetr, **_answer(response)}, as_json=as_json)


@instant.command()
@click.argument("routing")
@click.argument("number")
@click.option("--arrivals", help="Payments to the account: accept them, or ask for a decision.")
@click.option("--recalls", help="Recalls of payments: ask for a decision, accept or refuse them.")
@actor_options()
@with_client
def policy(
    client: CommandClient,
    routing: str,
    number: str,
    *,
    arrivals: str | None,
    recalls: str | None,
    who: str,
    why: str,
    as_json: bool,
) -> None:
    """Set what happens to payments to an account, and to recalls.

    ROUTING is the institution's, NUMBER the account's. An omitted option keeps its value. At first an account accepts
    payments, unless it is an OMNIBUS, and asks about recalls.
    """
    changes = {name: value for name, value in (("arrivals", arrivals), ("recalls", recalls)) if value is not None}
    if not changes:
        raise click.UsageError("Give --arrivals or --recalls.")
    body = {**changes, "who": who, "why": why}
    done = client.put(f"/institutions/{routing}/accounts/{number}/instant-policy", body, json_with(repeated=bool))
    result = ", ".join(f"{name}: {value}" for name, value in changes.items())
    print_result(done, f"{result}{', as before' if done['repeated'] else ''}", as_json=as_json)


@instant.command()
@click.argument("routing")
@click.option("--off", is_flag=True, help="Reject new payments of the bank's customers again.")
@with_client
def omnibus(client: CommandClient, routing: str, *, off: bool, as_json: bool) -> None:
    """Post a bank's instant payments to its OMNIBUS account.

    ROUTING is a bank with its own books. It then answers each payment that it receives.
    """
    done = client.put(f"/institutions/{routing}/instant-settings", {"omnibus": not off}, json_with(repeated=bool))
    result = "are rejected" if off else "post to OMNIBUS"
    print_result(done, f"instant payments of {routing}'s customers {result}", as_json=as_json)


@instant.command()
@click.argument("routing")
@default_limit_option
@with_client
def inbox(client: CommandClient, routing: str, *, limit: int, as_json: bool) -> None:
    """List the payments and recalls that a bank must answer."""

    def with_kind(payment: Json) -> Json:
        return {**payment, "waits": "payment" if payment["status"] == "PDNG" else "recall"}

    rows = client.rows(f"/institutions/{routing}/instant-inbox", _PAYMENT, limit=limit)
    print_rows(_INBOX_TITLES, rows, as_json=as_json, shown=with_kind)


@instant.command()
@click.argument("uetr")
@click.option("--recall", is_flag=True, help="Print the camt.056 of the payment's recall instead.")
@with_client
def fetch(client: CommandClient, uetr: str, *, recall: bool, as_json: bool) -> None:
    """Print the pacs.008 of a payment, as it was sent."""
    path = f"/instant/payments/{uetr}{'/recall' if recall else ''}/message"
    response = client.response(path, media=_XML)
    row = {"uetr": uetr, "message": response.content.decode(), **_warnings(response)}
    if as_json:
        print_json(row)
    else:
        say_document(response.content)
        _print_warnings(uetr, row)


def _sent(client: CommandClient, file: Path, output: Path | None) -> Json:
    try:
        with source_of(file).open("rb") as stream:
            content = unpacked(stream).read()
        response = client.exchange("/instant/messages", content, media=_XML)
    except READ_ERRORS as error:
        return {"name": str(file), "status": "unreadable", "detail": describe_read_error(error)}
    except Denied:
        raise
    except Refusal as refusal:
        problem = {name: refusal.problem[name] for name in ("detail", "faults") if name in refusal.problem}
        return {"name": str(file), "status": "refused", **problem}
    row = {"name": str(file), **_answer(response), **_warnings(response)}
    if output is None:
        return row
    output.mkdir(parents=True, exist_ok=True)
    saved = output / f"{file.stem}-answer.xml"
    saved.write_bytes(response.content)
    return {**row, "saved": str(saved)}


def _answer(response: httpx.Response) -> Json:
    """Summarize a response as a table row. Raises NoService if it is not an ISO 20022 message."""
    # Imported here: lxml takes a tenth of a second.
    from ropewalk.systems.payments.iso20022.faults import MessageRefused
    from ropewalk.systems.payments.iso20022.layouts import BY_VIEW
    from ropewalk.systems.payments.iso20022.model import Resolution, StatusReport
    from ropewalk.systems.payments.iso20022.reader import read
    from ropewalk.systems.payments.iso20022.reasons import REASONS

    try:
        message = read(response.content).message
    except MessageRefused as error:
        raise foreign_response_error(response) from error
    if not isinstance(message, (StatusReport, Resolution)):
        return {"answer": BY_VIEW[type(message)].name}
    status = message.confirmation if isinstance(message, Resolution) else message.status
    codes = [each.code for each in message.reasons if each.code]
    names = (f"{code} ({REASONS[code].name})" if code in REASONS else code for code in codes)
    row = {"answer": BY_VIEW[type(message)].name, "status": status, "reasons": ", ".join(names)}
    details = [detail for each in message.reasons for detail in each.details]
    return {**row, "detail": "; ".join(details)} if details else row


def _warnings(response: httpx.Response) -> Json:
    """Return a row's member `warnings`, or no member if the response has none."""
    # Imported here: it imports the server.
    from ropewalk.http import parse_warning_headers

    warnings = parse_warning_headers(response.headers.get_list("warning"))
    return {"warnings": warnings} if warnings else {}


def _print_warnings(name: str, row: Json) -> None:
    for warning in row.get("warnings", ()):
        say(f"{name}: {warning}", err=True)


def _code_of(row: Json) -> int:
    return {"unreadable": 2, "refused": 2, "RJCT": 1, "RJCR": 1}.get(row["status"], 0)


def _print_answer(row: Json, *, as_json: bool) -> None:
    if as_json:
        print_json(row)
        return
    print_table({name: title for name, title in _ANSWER_TITLES.items() if name in row}, [row])
    _print_warnings(row["name"], row)
    if "faults" in row:
        print_table(_FAULT_TITLES, row["faults"])
