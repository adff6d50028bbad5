"""`ropewalk up commerce`.

Checked by: tests/systems/commerce/cli/test_commerce.py
"""

from contextlib import suppress
from pathlib import Path

import click

from ropewalk.cli import (
    ServeOptions,
    encoding_option,
    error_console,
    joining,
    partitions_option,
    run_edge,
    run_services,
    say,
    serve_options,
)
from ropewalk.errors import NotAccepted
from ropewalk.runtime import ServiceHandle


@click.command()
@partitions_option("Number of partitions to spread the stock over. To change it later, restore a backup.")
@click.option(
    "--catalogue",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Product CSV of Shopify to import. A later start with the same file doesn't import it again.",
)
@encoding_option("The encoding of --catalogue")
@click.option(
    "--keep-minutes",
    type=click.IntRange(1, 1_440),
    default=3,
    show_default=True,
    help="Minutes for which the saga that completed a checkout can be looked at. A shop keeps 100,000 sagas, so 3 "
    "minutes allow 555 checkouts a second, and 60 allow 27.",
)
@joining
@serve_options(engine="sqlite:commerce-data")
def commerce(
    *, partitions: int, catalogue: Path | None, encoding: str | None, keep_minutes: int, join: str | None, cache: str,
    place: ServeOptions, as_json: bool,
) -> None:  # fmt: skip
    """Run a shop: stock, catalogue, checkout."""
    if join is not None:
        if catalogue is not None:
            raise click.UsageError(f"An edge node has no products of its own. Import {catalogue} at {join}.")
        run_edge(join, place, cache=cache, as_json=as_json)
        return
    from ropewalk.systems.commerce.cli.import_export import importer_of
    from ropewalk.systems.commerce.price_check import price_warning
    from ropewalk.systems.commerce.service import commerce_with
    from ropewalk.systems.payments.cli.compile_progress import compile_ledger

    if not as_json:
        compile_ledger(error_console())

    async def prepare(shop: ServiceHandle) -> None:
        if catalogue is not None:
            await importer_of(catalogue, encoding)(shop)
        # A node that can't read yet must still start. The console has the same warning.
        with suppress(NotAccepted):
            if warning := await price_warning(shop):
                say(f"Warning: {warning}", err=True)

    service = commerce_with(partitions=partitions, kept_s=60 * keep_minutes)
    # A checkout writes to the stock, the shop, its sagas and their job queue.
    run_services([service], place, as_json=as_json, prepare=prepare, busy_partitions=partitions + 3)
