"""Each format says the same: a device, a time, a position and, if known, more."""

import pytest

from ropewalk.errors import Rejected
from ropewalk.http.problems import Problem
from ropewalk.systems.logistics.devices.osmand import fixes_in_form, fixes_in_json
from ropewalk.systems.logistics.devices.owntracks import fixes_in_message
from ropewalk.systems.logistics.devices.routes import fixes_in_lines
from ropewalk.systems.logistics.tracks.messages import Fix

NOW = 1_700_000_000_000
AT = 1_401_873_011_000


def fixes_in_query(query: str, *, now_ms: int) -> list[Fix]:
    return fixes_in_form(query.encode(), now_ms=now_ms)


@pytest.mark.parametrize(
    "time",
    [
        "1401873011",
        "1401873011000",
        "2014-06-04 09:10:11",
        "2014-06-04T09:10:11Z",
        "2014-06-04T11:10:11%2B02:00",
        "2014-06-04T11:10:11+02:00",
    ],
)
def test_osmand_sends_a_time_in_many_ways(time: str) -> None:
    assert fixes_in_query(f"id=van&lat=1&lon=2&timestamp={time}", now_ms=NOW) == [Fix("van", AT, 1, 2)]


@pytest.mark.parametrize("time", ["1700000000000000000", "99999999999999999999"])
def test_a_time_in_nanoseconds_is_too_far_ahead_and_does_not_refuse_the_fix(time: str) -> None:
    [asked] = fixes_in_query(f"id=van&lat=1&lon=2&timestamp={time}", now_ms=NOW)
    [line] = fixes_in_lines(f'{{"device": "van", "lat": 1, "lon": 2, "time": {time}}}'.encode(), now_ms=NOW).fixes()
    assert asked == line
    assert asked.time_ms > 10**15


def test_a_query_has_all_fields_of_a_fix() -> None:
    query = "deviceid=van&location=1.5,2.5&speed=10&speed_unit=kn&bearing=90&altitude=-3&accuracy=4&hdop=1&batt=99"
    [fix] = fixes_in_query(query, now_ms=NOW)
    assert fix == Fix("van", NOW, 1.5, 2.5, pytest.approx(5.14444, abs=1e-5), 90, -3, 4)


def test_traccar_sends_metres_a_second_and_minus_one_for_what_it_does_not_know() -> None:
    coords = '{"latitude": 1.5, "longitude": 2.5, "speed": 18.67, "heading": -1, "accuracy": 5}'
    body = f'{{"device_id": 7, "location": {{"timestamp": "2014-06-04T09:10:11.250Z", "coords": {coords}, "x": 1}}}}'
    assert fixes_in_json(body.encode(), now_ms=NOW) == [Fix("7", AT + 250, 1.5, 2.5, 18.67, None, None, 5)]


def test_minus_one_is_not_known_in_an_upload_either() -> None:
    line = b'{"device": "van", "lat": 1, "lon": 2, "speed": -1, "heading": -1, "accuracy": -1, "altitude": -5}'
    assert fixes_in_lines(line, now_ms=NOW).fixes() == [Fix("van", NOW, 1, 2, altitude=-5)]


@pytest.mark.parametrize("time", ["1401873011", "1401873011000", '"2014-06-04T09:10:11Z"'])
def test_a_time_in_json_may_be_in_seconds_as_in_a_query(time: str) -> None:
    body = f'{{"device_id": "van", "location": {{"timestamp": {time}, "coords": {{"latitude": 1, "longitude": 2}}}}}}'
    assert fixes_in_json(body.encode(), now_ms=NOW) == [Fix("van", AT, 1, 2)]


@pytest.mark.parametrize("lat", ["5_2", "52,5", "north", "nan", ""])
def test_a_latitude_that_is_no_number_is_refused(lat: str) -> None:
    with pytest.raises(Problem, match="Invalid position"):
        fixes_in_query(f"id=van&lat={lat}&lon=2", now_ms=NOW)


def test_owntracks_sends_kilometres_an_hour() -> None:
    message = (
        b'{"_type": "location", "tid": "JJ", "lat": 1, "lon": 2, "tst": 1401873011, "vel": 36, "cog": 9, "alt": 5}'
    )
    assert fixes_in_message(message, now_ms=NOW) == [Fix("JJ", AT, 1, 2, pytest.approx(10), 9, 5)]


def test_an_owntracks_device_is_its_topic_or_its_user_and_phone_or_its_tid() -> None:
    def device(more: str, **given: str) -> str:
        message = f'{{"_type": "location", "lat": 1, "lon": 2{more}}}'
        return fixes_in_message(message.encode(), now_ms=NOW, **given)[0].device

    tid, topic, headers = ', "tid": "JJ"', ', "topic": "owntracks/a/b"', {"user": "u", "phone": "p"}
    assert device(tid + topic, **headers) == "owntracks/a/b"
    assert device(topic, topic="owntracks/c/d") == "owntracks/c/d"
    assert device(tid, **headers) == "owntracks/u/p"
    assert device(tid) == "JJ"


@pytest.mark.parametrize(
    "message", [b"", b'{"_type": "lwt", "tst": 1}', b'{"_type": "waypoint", "lat": 1, "lon": 2}']
)
def test_a_message_without_a_position_has_no_fix(message: bytes) -> None:
    assert fixes_in_message(message, now_ms=NOW) == []


def test_a_report_without_a_position_has_no_fix() -> None:
    assert fixes_in_query("id=van&batt=5", now_ms=NOW) == []
    assert fixes_in_query("id=van&lat=1&lon=2&valid=false", now_ms=NOW) == []
    assert fixes_in_json(b'{"device_id": "van"}', now_ms=NOW) == []


@pytest.mark.parametrize(
    "query",
    [
        "lat=1&lon=2",
        "id=&lat=1&lon=2",
        "id=van&lat=91&lon=2",
        "id=van&lat=nan&lon=2",
        "id=van&lat=1",
        "id=van&location=1",
        "id=van&lat=1&lon=2&timestamp=yesterday",
    ],
)
def test_a_query_that_cannot_be_read_is_refused(query: str) -> None:
    with pytest.raises(Problem) as refused:
        fixes_in_query(query, now_ms=NOW)
    assert refused.value.status == 400


@pytest.mark.parametrize(
    "message",
    [b"{", b"[]", b'{"_type": "location", "tid": "a", "lon": 2}', b'{"_type": "location", "lat": 1, "lon": 2}'],
)
def test_a_message_that_cannot_be_read_is_refused(message: bytes) -> None:
    with pytest.raises(Problem):
        fixes_in_message(message, now_ms=NOW)


def test_lines_have_any_order_of_fields_and_blank_lines_between() -> None:
    upload = (
        '\ufeff{"device": "van", "time": "2014-06-04T09:10:11Z", "lat": 1, "lon": 2, "battery": 5}\r\n\r\n'
        '{"lon": 2, "lat": 1, "time": 1401873011000, "device": "van", "speed": null, "accuracy": 3}\n'
    )
    one, other = fixes_in_lines(upload.encode(), now_ms=NOW).fixes()
    assert (one, other) == (Fix("van", AT, 1, 2), Fix("van", AT, 1, 2, accuracy=3))


def test_numbers_may_be_text() -> None:
    place = '"lat": "1", "lon": "-2.5", "speed": "36"'
    seconds, iso = '"time": "1401873011000"', '"time": "2014-06-04T09:10:11Z"'
    upload = f'{{"device": "van", {place}, {seconds}}}\n{{"device": "van", {place}, {iso}}}'
    assert fixes_in_lines(upload.encode(), now_ms=NOW).fixes() == [Fix("van", AT, 1, -2.5, 36)] * 2
    message = f'{{"_type": "location", "tid": "07", {place}, "tst": "1401873011", "vel": "36"}}'
    assert fixes_in_message(message.encode(), now_ms=NOW) == [Fix("07", AT, 1, -2.5, pytest.approx(10))]
    coords = '{"latitude": "1", "longitude": "-2.5"}'
    report = f'{{"device_id": "007", "location": {{"timestamp": "2014-06-04T09:10:11Z", "coords": {coords}}}}}'
    assert fixes_in_json(report.encode(), now_ms=NOW) == [Fix("007", AT, 1, -2.5)]


def test_a_line_without_a_position_adds_nothing() -> None:
    upload = '{"device": "van", "lat": null, "lon": null}\n{"device": "van", "lat": 1, "lon": 2}'
    assert fixes_in_lines(upload.encode(), now_ms=NOW).fixes() == [Fix("van", NOW, 1, 2)]


@pytest.mark.parametrize(
    "line",
    [
        '{"lat": 1, "lon": 2}',
        '{"device": "a", "lat": 1}',
        '{"device": "a", "lat": 1, "lon": null}',
        '{"device": "", "lat": 1, "lon": 2}',
        "x",
        '{"device": "a", "lat": 1, "lon": 999}',
        '{"device": "a", "lat": 1, "lon": 9, "time": "soon"}',
    ],
)
def test_one_bad_line_refuses_the_upload_and_is_named(line: str) -> None:
    upload = f'{{"device": "van", "lat": 1, "lon": 2}}\n\n{line}\n'
    with pytest.raises(Problem, match="Line 3 can't be read"):
        fixes_in_lines(upload.encode(), now_ms=NOW)


@pytest.mark.parametrize("name", [b"M%FCller", b"M\xfcller"])
def test_a_name_that_is_not_utf_8_needs_its_encoding(name: bytes) -> None:
    form = b"id=%b&lat=1&lon=2" % name
    assert fixes_in_form(form, now_ms=NOW, encoding="latin-1") == [Fix("Müller", NOW, 1, 2)]
    assert fixes_in_query("id=M%C3%BCller&lat=1&lon=2", now_ms=NOW) == [Fix("Müller", NOW, 1, 2)]
    with pytest.raises(Problem, match="--encoding"):
        fixes_in_form(form, now_ms=NOW)


@pytest.mark.parametrize("name", ["time", "timestamp", "fixTime", "recorded_at"])
@pytest.mark.parametrize("time", ["1401873011", "1401873011000", '"2014-06-04T09:10:11Z"'])
def test_lines_may_have_other_names_and_seconds(name: str, time: str) -> None:
    for place in ('"lat": 1, "lon": 2, "acc": 3', '"latitude": 1, "lng": 2, "accuracy": 3'):
        line = f'{{"device": "van", "{name}": {time}, {place}}}'
        assert fixes_in_lines(line.encode(), now_ms=NOW).fixes() == [Fix("van", AT, 1, 2, accuracy=3)]


def test_lines_whose_times_would_be_lost_are_refused() -> None:
    with pytest.raises(Problem, match="has `loggedAt`"):
        fixes_in_lines(b'{"device": "van", "lat": 1, "lon": 2, "loggedAt": 5}', now_ms=NOW)
    with pytest.raises(Problem, match=r"Line 2 .* would be one fix"):
        fixes_in_lines(b'{"device": "van", "lat": 1, "lon": 2}\n{"device": "van", "lat": 3, "lon": 2}', now_ms=NOW)


@pytest.mark.parametrize(
    ("more", "speed"),
    [
        ("timestamp=1401873011", None),
        ("timestamp=1401873011000&altitude=4", None),
        ("timestamp=1401873011000&hdop=4", 36),
        ("timestamp=2014-06-04T09:10:11.000Z&hdop=1", 36),
        ("timestamp=1401873011&speed_unit=kmh", 10),
        ("timestamp=1401873011000&hdop=4&speed_unit=kn", 18.52),
    ],
)
def test_the_unit_of_a_speed_follows_the_sender(more: str, speed: float | None) -> None:
    [fix] = fixes_in_query(f"id=van&lat=1&lon=2&speed=36&{more}", now_ms=NOW)
    assert fix.speed == pytest.approx(speed)


@pytest.mark.parametrize(
    ("fields", "speed"),
    [
        ("timestamp=1401873011&lat=1&lon=2&speed=36&bearing=0&altitude=3&accuracy=4&batt=9", 18.52),
        ("lat=1&lon=2&timestamp=1401873011&accuracy=4&altitude=3&speed=36&bearing=0&batt=9&charge=false", 18.52),
        ("lat=1&lon=2&timestamp=1401873011&accuracy=4&speed=36&batt=9", 18.52),
        ("lat=1&lon=2&timestamp=2014-06-04T09:10:11Z&accuracy=4&altitude=3&speed=36&bearing=0&batt=9", None),
        ("lat=1&lon=2&speed=0", 0),
    ],
)
def test_only_traccars_clients_are_read_in_knots(fields: str, speed: float | None) -> None:
    [fix] = fixes_in_query(f"api_key=k&id=van&{fields}", now_ms=NOW)
    assert fix.speed == pytest.approx(speed)


def test_a_week_rollover_is_corrected_but_an_old_time_is_kept() -> None:
    behind = NOW - 1_024 * 7 * 86_400_000
    for sent, kept in ((behind - 5_000, NOW - 5_000), (behind - 10**10, behind - 10**10), (0, 0)):
        assert fixes_in_query(f"id=van&lat=1&lon=2&timestamp={sent}", now_ms=NOW)[0].time_ms == kept


def test_a_position_is_read_or_refused_but_never_dropped() -> None:
    location = '{"timestamp": 1401873011, "coords": {"latitude": 1, "longitude": 2}}'
    batch = f'{{"locations": [{location}, {location}]}}'.encode()
    assert fixes_in_json(batch, now_ms=NOW, query=b"id=van") == [Fix("van", AT, 1, 2)] * 2
    assert fixes_in_query("id=van&latitude=1&lng=2&time=1401873011", now_ms=NOW) == [Fix("van", AT, 1, 2)]
    for body in (
        b'{"device_id": "van", "lat": 1, "lon": 2}',
        b'{"device_id": "van", "locations": [{"latitude": 1}]}',
    ):
        with pytest.raises(Problem, match="unknown format"):
            fixes_in_json(body, now_ms=NOW)
    with pytest.raises(Problem, match="encrypted"):
        fixes_in_message(b'{"_type": "encrypted", "data": "AA=="}', now_ms=NOW)


@pytest.mark.parametrize("position", ["gprmc=$GPRMC,091500,A,4148.0,N,08736.0,W", "pos=41.80001,-87.60001"])
def test_a_position_in_an_unknown_format_is_refused(position: str) -> None:
    with pytest.raises(Rejected, match="unknown format"):
        fixes_in_query(f"id=van&{position}", now_ms=0)
