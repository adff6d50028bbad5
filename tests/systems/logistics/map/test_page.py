"""The map in a real browser, which reaches nothing but the node."""

import json
import time
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import msgspec
import pytest

from ropewalk.errors import Rejected
from ropewalk.systems.logistics.map import page as map_page
from ropewalk.systems.logistics.map.tiles import Tiles
from tests.cli.running import Running, running
from tests.support import patient_httpx as httpx
from tests.systems.logistics.map.browser import opened
from tools.countries import Atlas, outlines

DEPOT = {"type": "Point", "coordinates": [13.4, 52.5], "metres": 500}
ORANGE = "228,87,46"


@pytest.fixture
def service() -> Iterator[Running]:
    with running("up", "logistics", "--engine", "memory:") as started:
        yield started


def report(service: Running, device: str, lat: float, second: int) -> None:
    fix = {"id": device, "lat": lat, "lon": 13.4, "timestamp": 1_767_258_600 + second}
    assert httpx.get(service.url, params=fix).json()["new"] == 1


def colour_at(lat: float) -> str:
    """The colour that the canvas has at a latitude, where the vehicles of these tests are."""
    return f"""(canvas => {{
        if (!canvas) return "";
        const {{x, y}} = map.latLngToLayerPoint([{lat}, 13.4]).subtract(L.DomUtil.getPosition(canvas));
        return [...canvas.getContext("2d").getImageData(x, y, 1, 1).data].slice(0, 3).join();
    }})(document.querySelector("canvas"))"""


def test_a_vehicle_moves_on_the_map_and_the_page_reaches_no_other_host(service: Running) -> None:
    report(service, "van", 52.5, 0)
    with opened(f"{service.url}/map") as page:
        page.wait(f"document.getElementById('state').textContent === 'Live' && {colour_at(52.5)} === '{ORANGE}'")
        assert page.run(colour_at(52.9)) != ORANGE
        report(service, "van", 52.9, 3_600)
        page.wait(f"{colour_at(52.9)} === '{ORANGE}' && {colour_at(52.5)} !== '{ORANGE}'")
        assert {httpx.URL(each).netloc for each in page.requests if not each.startswith("data:")} == {
            httpx.URL(service.url).netloc
        }


def test_names_of_devices_are_text_and_never_markup(service: Running) -> None:
    name = "<img src=x onerror=document.title='broken'>"
    httpx.put(f"{service.url}/geofences/<b>depot", json=DEPOT).raise_for_status()
    report(service, name, 52.5, 0)
    with opened(f"{service.url}/map") as page:
        page.wait("document.querySelector('#visits li') && document.querySelector('.label.fence')")
        page.wait("document.querySelector('#devices button')")
        page.run("document.querySelector('#devices button').click(); vehicles.get(selected).marker.openTooltip(); 0")
        assert (
            page.run("document.querySelector('#visits li').textContent")
            == f"{name} at <b>depot since 2026-01-01 09:10"
        )
        assert page.run("document.querySelectorAll('img, b').length") == 0
        assert page.run("document.title") == "Map"


def test_the_round_of_the_selected_van_is_drawn_in_order(service: Running) -> None:
    for id_, stop in (("a", 1), ("b", 2), ("<b>c", 3), ("d", 3)):
        shipment = {"device": "van", "stop": stop, "to": {"lat": 52.5 + stop / 100, "lon": 13.4, "metres": 100}}
        httpx.put(f"{service.url}/shipments/{id_}", json=shipment).raise_for_status()
    report(service, "van", 52.5, 0)
    line = "route.getLatLngs().map(point => point.lat.toFixed(2)).join()"
    with opened(f"{service.url}/map#device=van") as page:
        page.wait(f"document.querySelector('.stop.next') && {line} === '52.50,52.51,52.52,52.53'")
        report(service, "van", 52.52, 300)
        report(service, "van", 52.52, 420)
        page.wait(f"document.querySelector('.stop.skipped')?.textContent === '1' && {line} === '52.52,52.53,52.51'")
        tooltip = page.run("[...stopMarkers.values()][0].openTooltip().getTooltip().getElement().textContent")
        assert tooltip.startswith("<b>c, d: 2026-01-01 09:2")
        page.run("document.getElementById('close').click()")
        assert page.run(f"[document.querySelectorAll('.stop').length, {line}]") == [0, ""]


def test_open_shipments_have_their_estimates_and_visits_their_times(service: Running) -> None:
    httpx.put(f"{service.url}/geofences/depot", json=DEPOT).raise_for_status()
    for id_, device, lat in (("<b>far", "lorry", 52.9), ("near", "van", 52.7), ("idle", "a:b", 52.7)):
        shipment = {"device": device, "to": {"lat": lat, "lon": 13.4, "metres": 100}}
        httpx.put(f"{service.url}/shipments/{id_}", json=shipment).raise_for_status()
    report(service, "van", 52.5, 0)
    report(service, "van", 52.6, 610)
    report(service, "lorry", 52.6, 0)
    report(service, "lorry", 52.7, 610)
    with opened(f"{service.url}/map") as page:
        page.wait("byId('visits').textContent === 'van at depot 2026-01-01 09:10 to 09:20'")
        page.wait(
            "byId('shipments').textContent === "
            "'near2026-01-01 09:30 (stale)<b>far2026-01-01 09:40 (stale)idlewaiting for a fix'"
        )
        ids, after = [], ""
        while after is not None:
            listed = httpx.get(f"{service.url}/open-shipments", params={"after": after, "limit": 1}).json()
            ids, after = ids + [each["id"] for each in listed["items"]], listed["next"]
        assert ids == ["idle", "<b>far", "near"]
        page.wait("vehicles.size === 2")
        assert page.run("byId('shipments').querySelector('button').click(); selected") == "van"
        report(service, "van", 52.7, 1_200)
        page.wait("destinations.getLayers().length === 2")


def test_a_device_is_listed_with_its_age_and_shows_its_track_until_it_is_deleted(service: Running) -> None:
    second = int(time.time()) - 1_767_258_600 - 9_000
    report(service, "lorry", 52.4, second)
    for step in range(3):
        report(service, "van", 52.5 + step / 100, second + 60 * step)
    with opened(f"{service.url}/map") as page:
        page.wait("byId('devices').textContent === 'lorry2 h agovan2 h ago'")
        page.run(
            "byId('search').value = 'VA'; byId('search').oninput(); byId('devices').querySelector('button').click()"
        )
        page.wait("byId('track').textContent === '3 fixes.' && byId('state').textContent === 'Live'")
        report(service, "van", 52.53, second + 180)
        page.wait("byId('track').textContent === '4 fixes.'")
        assert page.run("track.line.getLatLngs().map(point => point.lat)") == [52.5, 52.51, 52.52, 52.53]
        assert httpx.get(page.run("byId('gpx').href")).text.count("<trkpt") == 4
        httpx.delete(f"{service.url}/devices/van").raise_for_status()
        page.run("loadVehicles()")
        assert page.run("[byId('count').textContent, byId('selected').hidden, track]") == ["1 device", True, None]


def test_a_fleet_across_longitude_180_fills_the_map_and_zooming_keeps_a_vehicle_in_view(service: Running) -> None:
    for device, lon in (("west", 179.98), ("east", -179.98)):
        httpx.get(service.url, params={"id": device, "lat": -16.8, "lon": lon}).raise_for_status()
    with opened(f"{service.url}/map") as page:
        page.wait("inView().length === 2 && map.getZoom() > 12")
        page.run("for (let i = 0; i < 5; i++) byId('nearer').click()")
        assert page.run("[inView().length, map.getZoom() > 17]") == [1, True]


def test_tiles_are_loaded_from_the_url_that_the_operator_sets(service: Running) -> None:
    # Another node stands in for a tile server that has no tiles.
    options = ("--map-tiles", service.url + "/tiles/{z}/{x}/{y}.png?a=1&b=2", "--map-attribution", "© <b>Us")
    with running("up", "logistics", "--engine", "memory:", *options) as tiled, opened(f"{tiled.url}/map") as page:
        page.wait("byId('notice').textContent.includes('could not be loaded')")
        assert f"{service.url}/tiles/2/2/1.png?a=1&b=2" in page.requests
        assert f"img-src data: {service.url};" in httpx.get(f"{tiled.url}/map").headers["content-security-policy"]
        assert page.run("document.querySelector('.leaflet-control-attribution').textContent").endswith("© <b>Us")


def test_subdomains_of_a_tile_server_are_allowed_by_a_wildcard() -> None:
    assert Tiles("https://{s}.example.org/{z}/{x}/{-y}{r}.png").source() == "https://*.example.org"


@pytest.mark.parametrize(
    "url",
    [
        "example.org/{z}/{x}/{y}",
        "https://example.org/{z}/{x}",
        "https://example.org/{z}/{x}/{y}?key={key}",
        "https://me:secret@example.org/{z}/{x}/{y}",
        "https://example.org; img-src */{z}/{x}/{y}",
    ],
)
def test_an_invalid_tile_url_is_rejected(url: str) -> None:
    with pytest.raises(Rejected, match="Invalid tile URL"):
        Tiles(url).source()


def test_the_library_is_the_release_that_its_note_names() -> None:
    folder = Path(map_page.__file__).parent / "leaflet"
    note = (folder / "README.md").read_text()
    assert map_page.LIBRARY.endswith(f"-{note.split()[2]}")
    for name in ("leaflet.js", "leaflet.css"):
        assert sha256((folder / name).read_bytes()).hexdigest() in note


def test_an_arrival_is_listed(service: Running) -> None:
    to = {"lat": 52.5, "lon": 13.4, "metres": 200}
    httpx.put(f"{service.url}/shipments/order-7", json={"device": "van", "to": to}).raise_for_status()
    with opened(f"{service.url}/map") as page:
        report(service, "van", 52.5, 0)
        page.wait("document.querySelector('#arrivals li')")
        assert page.run("document.querySelector('#arrivals li').textContent") == "order-7 with van, 2026-01-01 09:10"


def test_the_policy_names_no_other_host(service: Running) -> None:
    policy = httpx.get(f"{service.url}/map").headers["content-security-policy"]
    rules = dict(each.strip().split(" ", 1) for each in policy.split(";"))
    assert (rules["default-src"], rules["connect-src"]) == ("'none'", "'self'")
    assert "http" not in policy


def test_a_ring_goes_on_beyond_the_antimeridian_and_a_line_without_length_is_left_out() -> None:
    atlas = {
        "transform": {"scale": [1, 1], "translate": [0, 0]},
        "arcs": [[[179, 0], [-358, 0], [0, -1]], [[-179, -1], [358, 0], [0, 1]], [[5, 0], [0, 0]], [[5, 0], [1, 0]]],
        "objects": {"land": {"type": "Polygon", "arcs": [[0, 1]]}},
    }
    found = outlines(msgspec.json.decode(json.dumps(atlas), type=Atlas))
    assert found == {"land": "M17900 0l200 0 0 100 -200 0 0 -100z", "borders": "M500 0l100 0"}
