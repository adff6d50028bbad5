"""`ropewalk payments cards`: manage cards over HTTP, and send ISO 8583 messages to the card port.

Checked by: tests/systems/payments/cli/test_cards.py
"""

import asyncio
import re
import secrets
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Final, TypedDict, Unpack

import click

from ropewalk.cli import (
    CommandClient,
    Group,
    Json,
    NoService,
    NotDone,
    WrongService,
    as_cents,
    client_options,
    default_limit_option,
    dollars,
    json_with,
    limit_option,
    open_command_client,
    print_json,
    print_result,
    print_rows,
    reporting,
    say,
    stacked,
)
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, sentence
from ropewalk.net import without_password

_ACQUIRER: Final = "99"
_ADDRESS: Final = "127.0.0.1:8583"
_MONTH: Final = re.compile(r"[0-9]{2}(0[1-9]|1[0-2])")
_NAME: Final = re.compile(r"[0-9]{42}")
_TOKEN: Final = re.compile(r"[0-9a-fA-F]{32}")

_LIMIT_NAMES: Final = {
    "limit_cents": "a limit per payment",
    "day_limit_cents": "a daily limit",
    "day_count_max": "a limit on payments per day",
}
_CARD_TITLES: Final = {
    "masked": "card", "account_number": "account", "expires": "expires", "state": "state", "limit_cents": "limit",
    "day_limit_cents": "limit of day", "spent_cents": "spent", "spent_count": "times", "token": "token",
}  # fmt: skip
_STAND_IN_TITLES: Final = {
    "masked": "card", "what": "what", "amount_cents": "amount", "code": "code", "outcome": "outcome",
    "issuer_code": "issuer's code", "acquirer": "acquirer", "transmitted": "sent", "trace": "trace",
}  # fmt: skip

cards = Group(
    "cards",
    help=(
        "Issue cards, and send authorisations over ISO 8583.\n\n"
        "`ropewalk up payments --cards-port 8583` starts a service with cards."
    ),
)


_DONE: Final = json_with(repeated=bool)
_CARD: Final = json_with(masked=str, limit_cents=int, day_limit_cents=int)
_STAND_IN: Final = json_with(masked=str, amount_cents=int)


class How(TypedDict):
    """The command-line options that the `sending` decorator adds."""

    address: str
    acquirer: str
    specification: str
    as_json: bool


def _month(_: click.Context, __: click.Parameter, text: str) -> str:
    """Validate a month, YYMM, which must not be in the past."""
    if not _MONTH.fullmatch(text):
        raise click.BadParameter(f"{text!r} is not a month. Use YYMM, like 3012 for December 2030.")
    if text < f"{datetime.now(UTC):%y%m}":
        raise click.BadParameter(f"20{text[:2]}-{text[2:]} is over. Use a later month.")
    return text


def _name(_: click.Context, __: click.Parameter, text: str) -> str:
    if not _NAME.fullmatch(text):
        raise click.BadParameter(
            f"{text!r} is not the name of a message. Use the 42 digits that the first command printed."
        )
    return text


def _token(_: click.Context, __: click.Parameter, text: str) -> str:
    """Validate a token, so that a card number in its place never gets into a URL."""
    if not _TOKEN.fullmatch(text):
        raise click.BadParameter("Use the 32 hexadecimal digits that `ropewalk payments cards list` shows.")
    return text


def _limit_cents(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    return _limit(text, lambda given: as_cents(context, parameter, given))


def _limit_count(context: click.Context, parameter: click.Parameter, text: str | None) -> int | None:
    return _limit(text, lambda given: click.IntRange(min=0)(given, parameter, context))


def _limit(text: str | None, parse: Callable[[str], int]) -> int | None:
    """Parse a limit. The service stores `none` as 0, so a limit of 0 would allow everything."""
    if text is None:
        return None
    if text == "none":
        return 0
    if limit := parse(text):
        return limit
    raise click.BadParameter(
        "A limit can't be 0. Use `none` for no limit, or `ropewalk payments cards block` to stop the card."
    )


_one_card: Final = stacked(click.argument("token", callback=_token), click.argument("routing"))

sending: Final = stacked(
    click.option("--json", "as_json", is_flag=True, help="Print JSON, one object with the fields of the answer."),
    click.option(
        "--specification",
        default="1987-ascii",
        show_default=True,
        help="Encoding of the messages: a name, or a file.",
    ),
    click.option("--address", default=_ADDRESS, show_default=True, help="Card port of the service, as HOST:PORT."),
    click.option(
        "--acquirer",
        default=_ACQUIRER,
        show_default=True,
        help="Number of the acquirer that sends the message, up to 11 digits.",
    ),
    click.argument("dollars_", metavar="DOLLARS", callback=as_cents),
    click.argument("number"),
)
"""Add the arguments and options of every command that sends a card message."""


@contextmanager
def _connected(url: str) -> Iterator[CommandClient]:
    """Yield a client of the payments service at `url`. Raises NoService if cards are not enabled."""
    with open_command_client(url) as client:
        try:
            yield client
        except WrongService:
            if _is_payments(client):
                told = (
                    f"The payments service at {without_password(url)} runs without cards. Start it with --cards-port."
                )
                raise NoService(told) from None
            raise


def _is_payments(client: CommandClient) -> bool:
    """Return True if a payments service answers."""
    try:
        list(client.items("/windows", dict, count_max=1))
    except click.ClickException:
        return False
    return True


@cards.command()
@click.argument("routing")
@click.argument("bin_", metavar="BIN")
@click.option("--hold-days", default=7, show_default=True, help="Days that an authorisation holds money.")
@click.option(
    "--stand-in",
    default="0",
    callback=as_cents,
    help="Largest payment, in dollars, to approve while the institution does not answer.",
)
@click.option(
    "--stand-in-day",
    default="0",
    callback=as_cents,
    help="Dollars to approve per card and day while the institution does not answer.",
)
@client_options
def programme(
    *, routing: str, bin_: str, hold_days: int, stand_in: int, stand_in_day: int, url: str, as_json: bool
) -> None:
    """Let an institution issue cards that begin with BIN.

    ROUTING is the institution's routing number, BIN six or eight digits.
    """
    body = {"bin": bin_, "hold_days": hold_days, "stand_in_cents": stand_in, "stand_in_day_cents": stand_in_day}
    with _connected(url) as client:
        done = client.post(f"/institutions/{routing}/card-programmes", body, _DONE)
    print_result(done, f"{routing} issues cards that begin with {bin_}", as_json=as_json)


@cards.command()
@click.argument("routing")
@click.argument("account")
@click.argument("number")
@click.option("--expires", required=True, callback=_month, help="Last month in which the card is valid, as YYMM.")
@click.option("--limit", default="none", callback=_limit_cents, help="Largest payment in dollars, or `none`.")
@click.option("--day-limit", default="none", callback=_limit_cents, help="Dollars per day, or `none`.")
@client_options
def issue(
    *, routing: str, account: str, number: str, expires: str, limit: int, day_limit: int, url: str, as_json: bool
) -> None:
    """Issue a card for an account.

    ROUTING and ACCOUNT name the account, NUMBER is the card's.
    """
    card = {"number": number, "account_number": account, "expires": expires}
    body = [{**card, "limit_cents": limit, "day_limit_cents": day_limit}]
    with _connected(url) as client:
        done = client.post(f"/institutions/{routing}/cards", body, _DONE)
    print_result(done, f"issued for account {account}", as_json=as_json)


@cards.command("list")
@click.argument("routing")
@default_limit_option
@client_options
def list_(*, routing: str, limit: int, url: str, as_json: bool) -> None:
    """List the cards of an institution, with hidden numbers."""
    with _connected(url) as client:
        rows = client.items(f"/institutions/{routing}/cards", _CARD, count_max=limit)
        print_rows(_CARD_TITLES, rows, as_json=as_json, shown=_with_limits)


@cards.command()
@_one_card
@click.option("--limit", callback=_limit_cents, help="Largest payment in dollars, or `none`.")
@click.option("--day-limit", callback=_limit_cents, help="Dollars per day, or `none`.")
@click.option("--day-count", callback=_limit_count, help="Payments per day, or `none`.")
@client_options
def limits(
    *, routing: str, token: str, limit: int | None, day_limit: int | None, day_count: int | None, url: str,
    as_json: bool,
) -> None:  # fmt: skip
    """Change a card's limits. The others are kept.

    ROUTING is the institution's routing number, and `list` shows the TOKEN.
    """
    options = {"limit_cents": limit, "day_limit_cents": day_limit, "day_count_max": day_count}
    changes = {name: value for name, value in options.items() if value is not None}
    if not changes:
        raise click.UsageError("Give --limit, --day-limit or --day-count.")
    removed = [_LIMIT_NAMES[name] for name, value in changes.items() if value == 0]
    results = ["has the new limits"] if len(removed) < len(changes) else []
    results += [f"no longer has {name}" for name in removed]
    _change(routing, token, changes, ", and ".join(results), url=url, as_json=as_json)


@cards.command()
@_one_card
@click.option("--expires", required=True, callback=_month, help="Last month of the new card, as YYMM.")
@client_options
def renew(*, routing: str, token: str, expires: str, url: str, as_json: bool) -> None:
    """Give a card a later expiry.

    The old expiry works until it has passed. ROUTING is the institution's routing number, and `list` shows the TOKEN.
    """
    _change(routing, token, {"expires": expires}, f"expires after {expires}", url=url, as_json=as_json)


@cards.command()
@_one_card
@click.option("--reason", type=click.Choice(["lost", "stolen"]), help="Decline with the code for this reason.")
@client_options
def block(*, routing: str, token: str, reason: str | None, url: str, as_json: bool) -> None:
    """Decline a card's new authorisations.

    ROUTING is the institution's routing number, and `list` shows the TOKEN.
    """
    _change(routing, token, {"state": reason or "blocked"}, "is blocked", url=url, as_json=as_json)


@cards.command()
@_one_card
@client_options
def unblock(*, routing: str, token: str, url: str, as_json: bool) -> None:
    """Make a blocked, lost or stolen card active again.

    ROUTING is the institution's routing number, and `list` shows the TOKEN.
    """
    _change(routing, token, {"state": "active"}, "is active", url=url, as_json=as_json)


def _change(routing: str, token: str, changes: Json, result: str, *, url: str, as_json: bool) -> None:
    with _connected(url) as client:
        card = client.patch(f"/institutions/{routing}/cards/{token}", changes, _CARD, key=secrets.token_hex(16))
    print_result(card, f"{card['masked']} {result}", as_json=as_json)


@cards.command("stand-ins")
@click.option(
    "--disputed", is_flag=True, help="Show only decisions that the issuer rejected, or had to pay for itself."
)
@limit_option("Show at most this many per partition.")
@client_options
def stand_ins(*, disputed: bool, limit: int, url: str, as_json: bool) -> None:
    """List decisions made for an issuer that did not answer.

    The outcome says whether the issuer agreed later.
    """
    with _connected(url) as client:
        rows = client.rows("/card-stand-ins", _STAND_IN, disputed=f"{disputed}".lower(), limit=limit)
    print_rows(_STAND_IN_TITLES, rows, as_json=as_json)


@cards.command()
@sending
@click.option("--purchase", is_flag=True, help="Spend the money now, instead of holding it.")
@click.option("--part", is_flag=True, help="Accept approval of a part of the amount.")
def authorise(number: str, dollars_: int, *, purchase: bool, part: bool, **how: Unpack[How]) -> None:
    """Ask to hold DOLLARS on a card.

    NUMBER is the card's. Prints a name, with which `complete` spends the money and `reverse` frees it.
    """
    fields = {"t": "0200" if purchase else "0100", "60": "1" if part else ""}
    _send({**fields, **_movement(number, dollars_)}, **how)


@cards.command()
@click.argument("name", callback=_name)
@sending
def complete(name: str, number: str, dollars_: int, **how: Unpack[How]) -> None:
    """Spend DOLLARS that an authorisation holds.

    NAME is what `authorise` printed, NUMBER the card's.
    """
    _send({"t": "0220", "90": name, **_movement(number, dollars_)}, **how)


@cards.command()
@click.argument("name", callback=_name)
@sending
@click.option("--keep", default="0", callback=as_cents, help="Dollars that stay held or paid, to undo only a part.")
def reverse(name: str, number: str, dollars_: int, *, keep: int, **how: Unpack[How]) -> None:
    """Undo an authorisation or a payment of DOLLARS.

    NAME is what `authorise` printed, NUMBER the card's.
    """
    replacement = {"95": f"{keep:012}".ljust(42, "0")} if keep else {}
    _send({"t": "0420", "90": name, **replacement, **_movement(number, dollars_)}, **how)


def _with_limits(card: Json) -> Json:
    return {**card, **{name: card[name] or "none" for name in ("limit_cents", "day_limit_cents")}}


def _movement(number: str, cents: int) -> dict[str, str]:
    """Return a payment message's fields, with the current time and a random trace number."""
    now = datetime.now(UTC)
    return {
        "2": number, "3": "000000", "4": f"{cents:012}", "7": f"{now:%m%d%H%M%S}",
        "11": f"{secrets.randbelow(1_000_000):06}", "41": "ROPEWALK", "49": "840",
    }  # fmt: skip


def _send(fields: dict[str, str], **how: Unpack[How]) -> None:
    """Send a card message, print the response, and exit with 1 if it was declined."""
    # Imported here: a command that asks over HTTP needs none of it.
    from ropewalk.systems.payments.cards.client import connected_cards, tls_context
    from ropewalk.systems.payments.cards.codec import Codec
    from ropewalk.systems.payments.cards.masking import shown
    from ropewalk.systems.payments.cards.specification import Specification, load_specification

    host, _, port = how["address"].rpartition(":")
    if not host or not port.isdigit():
        raise click.ClickException(f"{how['address']!r} is not an address. Use HOST:PORT.")
    given = {number: text for number, text in {**fields, "32": how["acquirer"]}.items() if text}
    name = f"{given['t']}{given['11']}{given['7']}{how['acquirer']:0>11}{0:011}"

    async def ask(specification: Specification) -> dict[str, str]:
        async with connected_cards(host, int(port), specification) as client:
            return await client.ask(given)

    with reporting(Rejected):
        specification = load_specification(how["specification"])
        Codec(specification).pack(given)
        tls_context()
    try:
        answer = asyncio.run(ask(specification))
    except Rejected as error:
        # What is sent can be read, so it is the answer that can't.
        raise click.ClickException(
            f"{how['address']} does not answer like a card port ({error}). Check --address."
        ) from error
    except NotAccepted as error:
        raise NoService(str(error)) from error
    except OutcomeUnknown as error:
        # 1 is what a refused payment ends with, and this one may have been approved.
        raise NotDone(f"{sentence(error)} Its name is {name}.", "unknown") from error
    if how["as_json"]:
        print_json({"name": name, **shown(answer), "44": answer.get("44", "")})
    else:
        say(_sentence(answer))
        say(f"its name is {name}")
    sys.exit(0 if answer["39"] in ("00", "10") else 1)


def _sentence(answer: dict[str, str]) -> str:
    code, words = answer["39"], answer.get("44", "")
    match code:
        case "00":
            said = "approved"
        case "10":
            said = f"approved in part: {dollars(int(answer['4']))}"
        case _:
            said = "refused"
    return f"{answer['t']} {code} {said}{f', {words}' if words else ''}"
