"""What the guide shows inside FastAPI works there."""

import asyncio
import re
import sys
from pathlib import Path
from types import ModuleType

import pytest

from examples import first_service
from tests.support import patient_httpx as httpx

GUIDE = Path(__file__).parents[2] / "docs" / "services" / "services.md"


def test_a_service_runs_inside_fastapi(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shown = re.search(r"^```python seats_api\.py\n(.*?)^```", GUIDE.read_text(), re.DOTALL | re.MULTILINE)
    assert shown is not None
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(sys.modules, "seats", first_service)
    # FastAPI looks up the types of a handler in its module.
    module = ModuleType("seats_api")
    monkeypatch.setitem(sys.modules, "seats_api", module)
    exec(compile(shown[1], "seats_api.py", "exec"), vars(module))

    async def bought() -> list[object]:
        transport = httpx.ASGITransport(module.app)
        async with module.app.router.lifespan_context(module.app), httpx.AsyncClient(transport=transport) as client:
            answers = [await client.post(f"http://seats/seats/A1?buyer={buyer}") for buyer in ("Ada", "Ben")]
        return [answer.json() for answer in answers]

    assert asyncio.run(bought()) == [{"seat": "yours"}, {"seat": "taken"}]
    assert asyncio.run(bought()) == [{"seat": "taken"}, {"seat": "taken"}]
