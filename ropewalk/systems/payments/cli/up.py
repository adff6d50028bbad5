"""`ropewalk up payments`: the command that runs the payments service.

Checked by: tests/systems/payments/cli/test_payments.py
"""

import functools
import sys
from collections.abc import Callable
from pathlib import Path

import click

from ropewalk.cli import (
    PORTS,
    ServeOptions,
    error_console,
    partitions_option,
    reporting,
    run_services,
    say,
    serve_options,
)
from ropewalk.errors import Rejected
from ropewalk.systems.payments.processing.limits import RETENTION_DAYS_MAX, RETENTION_DAYS_MIN

# These bring NumPy and Numba, which take a second.
lazy from ropewalk.systems.payments.cli.cards_port import CardsPort, with_cards
lazy from ropewalk.systems.payments.cli.compile_progress import compile_ledger, suggest_numba
lazy from ropewalk.systems.payments.iso20022.schemas import Schemas, schemas_in
lazy from ropewalk.systems.payments.service import payments_with


def _suggesting_numba(command: Callable[..., None]) -> Callable[..., None]:
    """Wrap a command to suggest Numba once, even if `--nodes` re-runs the command in subprocesses."""

    @functools.wraps(command)
    def suggest_and_run(**options: object) -> None:
        if not options["as_json"]:
            suggest_numba(error_console())
        command(**options)

    return suggest_and_run


@click.command()
@partitions_option("Number of partitions to spread institutions over. To get more later, restore a backup.")
@click.option(
    "--cards-port",
    type=PORTS,
    help="Port for card messages (ISO 8583); 0 picks a free one. Without it there are no cards.",
)
@click.option(
    "--cards-key",
    default="card.key",
    show_default=True,
    help="File of the key that hides card numbers, the same on all nodes. It is created only if there are no cards.",
)
@click.option(
    "--cards-specification",
    default="1987-ascii",
    show_default=True,
    help="Encoding of card messages: a name, or a file.",
)
@click.option(
    "--schemas",
    type=click.Path(file_okay=False, path_type=Path),
    help="Folder with the XSD files of ISO 20022. Without it messages are not checked against schemas.",
)
@click.option(
    "--hold-repeats",
    is_flag=True,
    help="Hold an ACH file that repeats a recent batch, even if its sender allows the repeat.",
)
@click.option(
    "--retention-days",
    type=click.IntRange(RETENTION_DAYS_MIN, RETENTION_DAYS_MAX),
    help="Delete settled ACH files and the XML of instant payments after so many days. The ledger is always kept.",
)
@_suggesting_numba
@serve_options(engine="sqlite:payments-data")
def payments(
    *, partitions: int, cards_port: int | None, cards_key: str, cards_specification: str, schemas: Path | None,
    hold_repeats: bool, retention_days: int | None, place: ServeOptions, as_json: bool,
) -> None:  # fmt: skip
    """Run payments: ledger, ACH, cards, instant payments.

    The ledger is double-entry. ACH files go from submission to settlement.
    """
    service = payments_with(
        _schemas(schemas), shards=partitions, holds_repeats=hold_repeats, retention_days=retention_days
    )
    if sys.stderr.isatty() and not as_json:
        if schemas is None:
            say("ISO 20022 messages are not checked against schemas. To check them, set --schemas.", err=True)
        compile_ledger(error_console())
    if cards_port is None:
        run_services([service], place, as_json=as_json)
    else:
        opened = CardsPort(place.host, cards_port, cards_key, cards_specification, bool(place.access))
        with_operations, beside = with_cards(service, opened)
        run_services([with_operations], place, as_json=as_json, beside=beside)


def _schemas(folder: Path | None) -> Schemas | None:
    """Load the ISO 20022 schemas in a folder. Raises ClickException if a required one is missing."""
    if folder is None:
        return None
    with reporting(Rejected):
        return schemas_in(folder)
