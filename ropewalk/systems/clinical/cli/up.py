"""`ropewalk up clinical`.

Checked by: tests/systems/clinical/cli/test_clinical.py
"""

import functools
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from ropewalk.cli import (
    ServeOptions,
    placed_at,
    run_services,
    serve_options,
    sited,
)
from ropewalk.errors import Rejected


def _sited(command: Callable[..., None]) -> Callable[..., None]:
    """Add the site options to a command. Without any, it runs a single site named `site1`."""
    at_site = sited(command)

    @functools.wraps(at_site)
    def run_there(**options: Any) -> None:
        if options["sites"] is None and not options["site"] and not options["peers"]:
            options["site"] = "site1"
        at_site(**options)

    return run_there


def _origins(_context: click.Context, _option: click.Parameter, given: tuple[str, ...]) -> tuple[str, ...]:
    from ropewalk.http import parse_origin

    try:
        return tuple(map(parse_origin, given))
    except Rejected as error:
        raise click.BadParameter(str(error)) from error


@click.command()
@_sited
@click.option(
    "--allow-origin",
    "origins",
    multiple=True,
    metavar="ORIGIN",
    callback=_origins,
    help="Let web pages of this origin use /fhir (CORS), as in https://app.example.org. Repeat it for several.",
)
@click.option(
    "--strong",
    multiple=True,
    metavar="TYPE[=SITE]",
    help="Make all writes of this type strong across sites: SITE decides them, by default the site that created the "
    "record. Slots are always strong. Repeat it for several types, and give all sites the same.",
)
@click.option(
    "--retired-site",
    "retired",
    multiple=True,
    metavar="SITE",
    help="A site that is gone for good. Requests neither wait for it nor warn of it.",
)
@click.option(
    "--subscriptions", is_flag=True, help="Accept FHIR Subscriptions, and send records to the URLs that they name."
)
@serve_options(engine="sqlite:clinical-data")
def clinical(
    *,
    site: str,
    peers: tuple[str, ...],
    origins: tuple[str, ...] = (),
    strong: tuple[str, ...] = (),
    retired: tuple[str, ...] = (),
    subscriptions: bool = False,
    place: ServeOptions,
    as_json: bool,
) -> None:
    """Run clinical exchange: patient records in FHIR R4.

    Each site works while it is cut off from the others, and they exchange what was written.
    """
    from ropewalk.systems.clinical.service import clinical_with

    folder = place.engine.removeprefix("sqlite:")
    index = Path(folder) / "search.db" if place.engine.startswith("sqlite:") else None
    try:
        service = clinical_with(index, origins=origins, strong=strong, retired=retired, subscriptions=subscriptions)
    except Rejected as error:
        raise click.UsageError(str(error)) from error
    run_services(placed_at([service], site, peers), place, as_json=as_json)
