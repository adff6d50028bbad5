"""`ropewalk payments controls`: account limits and freezes, transfer reversals, and their audit log.

Checked by: tests/systems/payments/cli/test_controls.py
"""

import secrets
from typing import Final, TypedDict, Unpack

import click

from ropewalk.cli import (
    CommandClient,
    Group,
    Json,
    actor_options,
    as_cents,
    client_options,
    default_limit_option,
    dollars,
    json_of,
    moment,
    open_command_client,
    print_json,
    print_result,
    print_rows,
    say,
    stacked,
    with_client,
)
from ropewalk.systems.payments.controls.messages import AccountControls, Controlled, ControlView

_TITLES: Final = {
    "number": "number", "when": "when", "what": "what", "about": "about", "who": "who", "why": "why",
    "set": "what it set",
}  # fmt: skip


controls = Group(
    "controls",
    help="Limit and freeze accounts, and reverse transfers.\n\nEach change is recorded, with who made it and why.",
)


class How(TypedDict):
    """The command-line options that the `controlling` decorator adds."""

    who: str
    why: str
    url: str
    as_json: bool


controlling: Final = stacked(client_options, actor_options(must_say_why=True))
"""Add the options shared by all commands that change a control: who, why and the service's address."""


@controls.command()
@click.argument("routing")
@click.argument("number")
@click.option("--at-once", default="0", callback=as_cents, help="Largest payment in dollars; 0 means no limit.")
@click.option("--a-day", default="0", callback=as_cents, help="Dollars in any 24 hours; 0 means no limit.")
@click.option("--times-a-day", default=0, help="Number of payments in any 24 hours; 0 means no limit.")
@controlling
def limit(*, routing: str, number: str, at_once: int, a_day: int, times_a_day: int, **how: Unpack[How]) -> None:
    """Limit the money that leaves an account.

    ROUTING is the institution's, NUMBER the account's. Limits that are not given are lifted.
    """
    body = {"transfer_cents": at_once, "day_cents": a_day, "day_count": times_a_day}
    _change(f"/institutions/{routing}/accounts/{number}/limits", body, method="PUT", how=how)


@controls.command()
@click.argument("routing")
@click.argument("number")
@click.option(
    "--sides",
    type=click.Choice(["both", "debits", "credits"]),
    default="both",
    show_default=True,
    help="Side to freeze: money that leaves (debits), money that arrives (credits), or both.",
)
@controlling
def freeze(*, routing: str, number: str, sides: str, **how: Unpack[How]) -> None:
    """Freeze an account: no money enters or leaves it.

    ROUTING is the institution's, NUMBER the account's.
    """
    _change(f"/institutions/{routing}/accounts/{number}/freeze", {"sides": sides}, how=how)


@controls.command()
@click.argument("routing")
@click.argument("number")
@controlling
def unfreeze(*, routing: str, number: str, **how: Unpack[How]) -> None:
    """End the freeze of an account.

    ROUTING is the institution's, NUMBER the account's.
    """
    _change(f"/institutions/{routing}/accounts/{number}/unfreeze", {}, how=how)


@controls.command()
@click.argument("transfer")
@click.option(
    "--amount", default="0", help="Amount in the ledger's smallest unit; 0 means all that was not sent back yet."
)
@click.option("--reference", default="", help="Name of this reversal. The same name never moves money twice.")
@click.option(
    "--from-suspense", is_flag=True, help="If the payee can't pay, take the money from its bank's suspense account."
)
@click.option("--payee", help="Ledger id of the credited account, if transfers in several shards have this id.")
@controlling
def reverse(
    *, transfer: str, payee: str | None, amount: str, reference: str, from_suspense: bool, **how: Unpack[How]
) -> None:
    """Send the money of a transfer back.

    TRANSFER is its id.
    """
    body = {
        "amount": amount,
        "reference": reference,
        "from_suspense": from_suspense,
        **({"payee": payee} if payee else {}),
    }
    _change(f"/ledger/transfers/{transfer}/reversal", body, how=how)


@controls.command()
@click.argument("routing")
@click.argument("number")
@with_client
def show(client: CommandClient, *, routing: str, number: str, as_json: bool) -> None:
    """Show an account's limits, what is used of them, and freezes.

    ROUTING is the institution's, NUMBER the account's.
    """
    held = client.get(f"/institutions/{routing}/accounts/{number}/controls", json_of(AccountControls))
    if as_json:
        print_json(held)
        return
    say(f"frozen: {held['frozen']}")
    say(f"at once: {_limit(held['transfer_cents'])}")
    say(f"in 24 hours: {_limit(held['day_cents'])}, of which {dollars(held['spent_cents'])} is spent")
    say(f"times in 24 hours: {held['day_count'] or 'no limit'}, of which {held['spent_count']} have been")


@controls.command("list")
@click.option("--routing", help="Show only changes to an account of this institution. Needs --number.")
@click.option("--number", help="Number of that account. Needs --routing.")
@default_limit_option
@with_client
def list_(client: CommandClient, *, routing: str | None, number: str | None, limit: int, as_json: bool) -> None:
    """List all changes, oldest first, with who and why."""
    rows = client.items("/controls", json_of(ControlView), count_max=limit, routing=routing, number=number)
    print_rows(_TITLES, rows, as_json=as_json, shown=_row)


def _change(path: str, body: Json, *, how: How, method: str = "POST") -> None:
    """Send a limit, freeze or reversal to the service, and print its audit journal number."""
    given = {**body, "who": how["who"], "why": how["why"]}
    with open_command_client(how["url"]) as client:
        if method == "PUT":
            done = client.put(path, given, json_of(Controlled))
        else:
            done = client.post(path, given, json_of(Controlled), key=secrets.token_hex(16))
    made = f" Transfer {done['made_id']} sends the money back." if done.get("made_id") else ""
    print_result(done, f"Done, as change {done['number']}.{made}", as_json=how["as_json"])


def _row(row: Json) -> Json:
    about = row["transfer_id"] or f"{row['routing']} {row['account']}"
    given = ", ".join(
        f"{name} {_told(name, value)}" for name, value in row["details"].items() if value not in ("", "0")
    )
    return {**row, "when": moment(row["time_ns"]), "about": about, "set": given}


def _told(name: str, value: str) -> str:
    return dollars(int(value)) if name.endswith("_cents") else value


def _limit(cents: int) -> str:
    return dollars(cents) if cents else "no limit"
