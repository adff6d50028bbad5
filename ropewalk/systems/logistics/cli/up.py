"""`ropewalk up logistics`.

Checked by: tests/systems/logistics/cli/test_logistics.py
"""

import click

from ropewalk.cli import ServeOptions, encoding_option, partitions_option, reporting, run_services, serve_options
from ropewalk.core import PARTITIONS_MAX
from ropewalk.errors import Rejected
from ropewalk.systems.logistics.devices.names import SPEED_UNITS


@click.command()
@partitions_option("Number of partitions to spread devices over. To change it later, restore a backup.")
@click.option(
    "--arrival-partitions",
    type=click.IntRange(1, PARTITIONS_MAX),
    default=1,
    show_default=True,
    help="Number of partitions of the stage arrivals. It must divide --partitions, and can't be changed later.",
)
@click.option(
    "--notice-partitions",
    type=click.IntRange(1, PARTITIONS_MAX),
    default=1,
    show_default=True,
    help="Number of partitions of the stage notices. It can't be changed later.",
)
@click.option("--mqtt", metavar="mqtt://HOST:PORT", help="MQTT server to which OwnTracks apps report.")
@encoding_option("The encoding of trackers' queries and forms")
@click.option(
    "--speed-unit",
    type=click.Choice(list(SPEED_UNITS)),
    help="Unit of speeds in queries and forms that state none, from unrecognized apps.  [default: store no speed]",
)
@click.option("--stages", metavar="NAME,NAME", help="Run only these stages of the pipeline.  [default: all]")
@click.option(
    "--follow",
    "elsewhere",
    metavar="NAME=URL",
    multiple=True,
    help="Where a stage runs that isn't run here; repeat the option for several.",
)
@click.option(
    "--keep-days",
    type=click.IntRange(1, 36_500),
    default=7,
    show_default=True,
    help="Days for which a stage keeps its events on disk, for other stages that are stopped.",
)
@click.option(
    "--keep-gb",
    type=click.IntRange(1, 1_000_000),
    default=16,
    show_default=True,
    help="Keep at most so many GB of events for each partition of a stage.",
)
@click.option(
    "--keep-tracks-days",
    type=click.IntRange(1, 36_500),
    help="Delete fixes that are older, except each device's newest.  [default: never]",
)
@click.option(
    "--keep-visits-days",
    type=click.IntRange(1, 36_500),
    help="Delete visits so many days after their end.  [default: never]",
)
@click.option(
    "--keep-shipments-days",
    type=click.IntRange(1, 36_500),
    help="Delete shipments, with their arrivals, so many days after their last change.  [default: never]",
)
@click.option(
    "--accept-missed",
    is_flag=True,
    help="Go on without events that are no longer kept. Use it only if a line of the log says so.",
)
@click.option(
    "--max-accuracy",
    metavar="METRES",
    type=click.IntRange(1, 40_000_000),
    default=100,
    show_default=True,
    help="A fix that is less accurate than this causes no visit or arrival.",
)
@click.option(
    "--max-speed",
    metavar="KM/H",
    type=click.IntRange(1, 10**9),
    default=1_000,
    show_default=True,
    help="A fix that the device could only have reached faster than this causes no visit or arrival.",
)
@click.option(
    "--border",
    metavar="METRES",
    type=click.IntRange(0, 100_000),
    default=50,
    show_default=True,
    help="A visit ends with a fix that is further outside than this, and than its accuracy. 0 ends it at the line.",
)
@click.option(
    "--map-tiles",
    metavar="URL",
    help="Where browsers load the map's streets, like https://tiles.example.org/{z}/{x}/{y}.png.  [default: nowhere]",
)
@click.option("--map-attribution", metavar="TEXT", help="The credit that the provider of --map-tiles requires.")
@serve_options(engine="sqlite:logistics-data")
def logistics(
    *, partitions: int, arrival_partitions: int, notice_partitions: int,
    mqtt: str | None, encoding: str | None, speed_unit: str | None, stages: str | None, elsewhere: tuple[str, ...],
    keep_days: int, keep_gb: int, accept_missed: bool, max_accuracy: int, max_speed: int, border: int,
    keep_tracks_days: int | None, keep_visits_days: int | None, keep_shipments_days: int | None,
    map_tiles: str | None, map_attribution: str | None, place: ServeOptions, as_json: bool,
) -> None:  # fmt: skip
    """Run logistics: where vehicles and goods are."""
    from ropewalk.storage import EventsKept
    from ropewalk.systems.logistics.devices.owntracks_keys import configured_keys
    from ropewalk.systems.logistics.map.tiles import Tiles
    from ropewalk.systems.logistics.service import logistics_with
    from ropewalk.systems.logistics.tracks.plausibility import Thresholds

    if map_attribution and not map_tiles:
        raise click.UsageError("--map-attribution needs --map-tiles.")
    urls = dict(each.partition("=")[::2] for each in elsewhere)
    with reporting(Rejected):
        configured_keys()
        service = logistics_with(
            partitions=partitions,
            arrival_partitions=arrival_partitions,
            notice_partitions=notice_partitions,
            stages=stages.split(",") if stages else (),
            elsewhere=urls,
            mqtt=mqtt or "",
            encoding=encoding,
            speed_unit=speed_unit,
            tiles=Tiles(map_tiles, map_attribution or "") if map_tiles else None,
            events_kept=EventsKept(keep_days * 86_400, keep_gb * 10**9),
            accept_missed=accept_missed,
            thresholds=Thresholds(max_accuracy, max_speed),
            border_m=border,
            keep_tracks_days=keep_tracks_days,
            keep_visits_days=keep_visits_days,
            keep_shipments_days=keep_shipments_days,
        )
    run_services([service], place, as_json=as_json)
