"""Products from and to files, from the command line."""

import json
from pathlib import Path

from tests.cli.running import ropewalk, running
from tests.support import patient_httpx as httpx

FILE = "Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\ntee,Café shirt,tee,12.50,5\nmug,Mug,mug,ten,1\n"


def test_a_file_is_imported_and_exported(tmp_path: Path) -> None:
    given, exported = tmp_path / "products.csv", tmp_path / "exported.csv"
    given.write_text(FILE, encoding="cp1252")
    with running("up", "commerce", "--engine", "memory:") as service:
        refused = ropewalk("commerce", "import", str(given), "--url", service.url)
        assert (refused.returncode, "line 2" in refused.stderr, "--encoding" in refused.stderr) == (2, True, True)
        for media, status in ("text/csv", 400), ("text/csv; charset=nothing", 400), ("text/csv; charset=cp1252", 200):
            path, headers = f"{service.url}/catalogue?dry_run=true", {"content-type": media}
            assert httpx.post(path, content=given.read_bytes(), headers=headers).status_code == status
        imported = ropewalk("commerce", "import", str(given), "--encoding", "cp1252", "--url", service.url)
        assert (imported.returncode, "1 variant imported" in imported.stdout) == (1, True)
        assert "line 3, Variant Price: 'ten' is not a number" in imported.stderr
        written = ropewalk("commerce", "export", str(exported), "--url", service.url)
        assert written.returncode == 0, written.stderr
        assert "Café shirt" in exported.read_text(encoding="utf-8-sig")
        again = ropewalk("commerce", "import", str(exported), "--json", "--url", service.url)
        assert (again.returncode, json.loads(again.stdout)) == (0, {"variants": 1, "errors": []})
        given.write_text(FILE.replace("12.50", "13.00"))
        preview = ropewalk("commerce", "import", str(given), "--dry-run", "--url", service.url)
        assert "change tee (tee): price: 12.50 to 13.00" in preview.stdout, preview.stderr
        assert httpx.get(f"{service.url}/variants/tee").json()["price"] == 1250
        given.write_text("name,age\nada,36\n")
        refused = ropewalk("commerce", "import", str(given), "--url", service.url)
        assert (refused.returncode, "no product CSV" in refused.stderr) == (1, True)
        assert service.stop() == 0


def test_a_shop_starts_with_a_file_and_a_restart_keeps_what_was_changed(tmp_path: Path) -> None:
    given = tmp_path / "products.csv"
    given.write_text(FILE, encoding="cp1252")
    up = (
        "up",
        "commerce",
        "--engine",
        f"sqlite:{tmp_path / 'shop'}",
        "--catalogue",
        str(given),
        "--encoding",
        "cp1252",
    )
    with running(*up) as service:
        assert httpx.get(f"{service.url}/stock/tee").json()["available"] == 5
        assert httpx.patch(f"{service.url}/variants/tee", json={"price": 1}).json()["price"] == 1
        assert service.stop() == 0
    with running(*up) as service:
        assert httpx.get(f"{service.url}/variants/tee").json()["price"] == 1
        assert service.stop() == 0
