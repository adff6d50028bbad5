"""Files of each format give the same fixes, or are refused with the cause."""

from datetime import UTC
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from ropewalk.errors import Rejected
from ropewalk.systems.logistics.cli.position_files import Defaults, lines_in
from ropewalk.systems.logistics.devices.routes import fixes_in_lines
from ropewalk.systems.logistics.timestamps import time_of
from ropewalk.systems.logistics.tracks.messages import Fix
from ropewalk.text import decode_blocks, split_lines

TIME = "2026-01-01T09:10:11Z"
POINT = f'<trkpt lat="45.5" lon="7"><time>{TIME}</time></trkpt>'


def fixes_of(content: bytes, device: str | None = None, **options: Any) -> list[Fix]:
    defaults = Defaults(device, **{"zone": UTC} | options)
    lines, _ = lines_in(lambda: split_lines(decode_blocks([content])), defaults)
    return fixes_in_lines(b"".join(lines), now_ms=0).fixes()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text",
    [
        f"device,time,lat,lon\nMüller,{TIME},45.5,7\n",
        "Report\r\n\r\nVehicle;Date;Time;Latitude;Longitude\r\nMüller;01.01.2026;09:10:11;45,5;7\r\n;;;;\r\n",
        "device,time,lat,lon\nMu\u0308ller,1 Jan 2026 09:10:11 UTC,45.5,7\n",
        "lng\tlat\ttimestamp\tdevice_id\n7\t45.5\t1767258611\tMüller",
        f'<?xml version="1.0"?>\n<gpx><trk><name>Müller</name><trkseg>{POINT}</trkseg></trk></gpx>',
        f'[\n{{"device": "Müller", "time": "{TIME}", "lat": 45.5, "lon": 7}}]',
        f'{{"type": "Feature", "properties": {{"device": "Müller", "coordTimes": ["{TIME}"]}},'
        '"geometry": {"type": "LineString", "coordinates": [[7, 45.5]]}}',
    ],
)
def test_each_format_is_read_in_each_encoding(text: str, encoding: str) -> None:
    assert fixes_of(text.encode(encoding)) == [Fix("Müller", 1_767_258_611_000, 45.5, 7)]


def test_the_device_may_be_given_and_a_column_may_state_its_unit() -> None:
    [fix] = fixes_of(f"time,lat,lon,Speed (km/h)\n{TIME},1,2,36".encode(), "van")
    assert (fix.device, fix.speed) == ("van", pytest.approx(10))


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("device,time,lat,lon\nvan,01/02/2026 10:00,1,2", "Line 2 .* --date-order"),
        (f"device,time,lat,lon\nvan,{TIME},45,5,7", "Line 2 .* 5 cells"),
        (f"device,time,lat,lon\nvan,{TIME},95,7", "position 95.0, 7.0"),
        ("device,lat,lon\nvan,1,2", "no time"),
        (f"<gpx><trk><trkseg>{POINT}</trkseg></trk></gpx>", "--device"),
        ('<gpx><wpt lat="1" lon="2"/></gpx>', "no positions"),
        ('<!DOCTYPE gpx [<!ENTITY a "b">]><gpx/>', "entities"),
        ("<kml/>", "root <kml>"),
        ("device,time,lat,lon\nvan,11/23/2025 10:00,1,2\nvan,23/11/2025 10:00,1,2", "Line 3 .* order, mdy"),
        (f"device,time,lat,lon,speed\nvan,{TIME},45,7,1\nvan,{TIME},7,1", "Line 3 .* 4 cells"),
        (f"device,time,lat,lon\nvan,{TIME},45,7\nTotal,,45,7", "Line 3 .* totals"),
        ("device,time,lat,lon\nvan,2026-01-01,1,2", "no time of day"),
        ("hello", "no known format"),
    ],
)
def test_an_unusable_file_is_refused_with_the_cause(text: str, cause: str) -> None:
    with pytest.raises(Rejected, match=cause):
        fixes_of(text.encode())


@pytest.mark.parametrize(
    ("times", "options", "last"),
    [
        (["11/23/2025 2:05:00 PM", "12/1/2025 12:05 AM"], {}, "2025-12-01 00:05"),
        (["23-11-2025 14:05", "01-12-2025 00:05", ""], {}, "2025-12-01 00:05"),
        (["11/02/2025 9:00", "23/02/2025 9:00", "1/3/2025 9:00"], {}, "2025-03-01 09:00"),
        (["01.02.2025 9:00", "01.23.2025 9:00", "01.03.2025 9:00"], {}, "2025-01-03 09:00"),
        (["3 Dec 2025 3:15 PM"], {}, "2025-12-03 15:15"),
        (["1/2/26 9:00"], {"date_order": "mdy", "zone": ZoneInfo("America/Chicago")}, "2026-01-02 15:00"),
    ],
)
def test_a_clear_date_or_an_option_decides_the_order(times: list[str], options: Any, last: str) -> None:
    text = "time,lat,lon\n" + "".join(f"{each},1,2\n" for each in times)
    assert f"{time_of(fixes_of(text.encode(), 'van', **options)[-1].time_ms):%F %R}" == last


@pytest.mark.parametrize(
    "text", ["device,time,lat,lon\nvan,TIME,1,2", '{"device": "van", "time": "TIME", "lat": 1, "lon": 2}']
)
def test_local_times_need_their_zone(text: str) -> None:
    local = text.replace("TIME", "2026-01-01T10:10:11").encode()
    with pytest.raises(Rejected, match="--time-zone"):
        fixes_of(local, zone=None)
    assert fixes_of(local, zone=ZoneInfo("Europe/Berlin")) == fixes_of(text.replace("TIME", TIME).encode(), zone=None)


def test_a_local_time_in_a_later_line_of_ndjson_needs_its_zone_too() -> None:
    line = f'{{"device": "van", "time": "{TIME}", "lat": 1, "lon": 2, "received": "2026-01-01 10:10"}}\n'
    assert len(fixes_of(2 * line.encode(), zone=None)) == 2
    with pytest.raises(Rejected, match=r"Line 2 .*--time-zone"):
        fixes_of((line + line.replace("Z", "")).encode(), zone=None)


def test_gpx_and_a_column_that_says_so_are_in_utc() -> None:
    for text in f"<gpx><trk>{POINT}</trk></gpx>", f"Time (UTC),lat,lon\n{TIME},1,2":
        assert fixes_of(text.replace("Z", "").encode(), "van", zone=None)[0].time_ms == 1_767_258_611_000


def test_points_without_a_time_are_skipped() -> None:
    text = f'<gpx><trk><trkpt lat="1" lon="2"/></trk><trk><name>van</name>{POINT}</trk></gpx>'
    assert [each.lat for each in fixes_of(text.encode())] == [45.5]


def test_an_export_of_traccar_has_knots_and_invalid_fixes() -> None:
    text = f"deviceId,protocol,fixTime,valid,latitude,longitude,speed\n7,x,{TIME},true,1,2,54\n8,x,{TIME},FALSE,1,2,0"
    assert [each.speed for each in fixes_of(text.encode())] == [pytest.approx(27.78)]
    assert [each.speed for each in fixes_of(text.encode(), speed_unit=1.0)] == [54]
