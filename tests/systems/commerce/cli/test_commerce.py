"""A shop from the command line."""

from tests.cli.running import ropewalk, running
from tests.support import patient_httpx as httpx


def test_a_shop_starts_and_shows_its_stock() -> None:
    with running("up", "commerce", "--engine", "memory:") as service:
        assert httpx.get(f"{service.url}/shop").json()["currency"] == "USD"
        refused = ropewalk("commerce", "stock", "A/B", "--url", service.url)
        assert (refused.returncode, "no SKU 'A/B'" in refused.stderr) == (1, True), refused.stderr
        products = "Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\nmug,Mug,A/B,9.00,40\n"
        assert httpx.post(f"{service.url}/catalogue", content=products).is_success
        told = ropewalk("commerce", "stock", "A/B", "--url", service.url)
        assert told.stdout == "A/B: 40 available, 0 reserved, 40 on hand\n", told.stderr
        assert service.stop() == 0
