"""Each feature exports its public API from its package. Guides, examples and systems use nothing else."""

import importlib
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tools.exports import export_sources, public_packages

ROOT = Path(__file__).parents[2]
PACKAGES = public_packages()
IMPORT = re.compile(
    r"^\s*(?:from (ropewalk[\w.]*) import (\([^)]*\)|[\w, ]+)|import (ropewalk\.[\w.]+))", re.MULTILINE
)


def private_imports(text: str) -> Iterator[str]:
    """Yield the imports of anything but a package's exports, the public modules and the systems themselves."""
    for source, names, whole_module in IMPORT.findall(text):
        module = source or whole_module
        if module in ("ropewalk.errors", "ropewalk.extras", "ropewalk.plugins") or module.startswith(
            "ropewalk.systems"
        ):
            continue
        if module not in PACKAGES:
            yield module
            continue
        imported = [item.split()[0] for item in names.strip("()").split(",") if item.strip()]
        yield from (f"{module}.{name}" for name in imported if name not in importlib.import_module(module).__all__)


@pytest.mark.parametrize("pattern", ["README.md", "docs/**/*.md", "examples/**/*.py", "ropewalk/systems/**/*.py"])
def test_only_public_names_are_imported(pattern: str) -> None:
    files = sorted(ROOT.glob(pattern))
    assert [f"{file.relative_to(ROOT)}: {name}" for file in files for name in private_imports(file.read_text())] == []
    assert files


def test_planted_private_imports_are_found() -> None:
    planted = (
        "from ropewalk.core.chain import follow\nimport ropewalk.http.server\n"
        "from ropewalk.core import (\n    follow,\n    mailbox as box,\n)\n"
    )
    assert list(private_imports(planted)) == ["ropewalk.core.chain", "ropewalk.http.server", "ropewalk.core.mailbox"]


@pytest.mark.parametrize("name", PACKAGES)
def test_a_package_exports_the_names_that_type_checkers_see(name: str) -> None:
    package, init = importlib.import_module(name), PACKAGES[name]
    sources = export_sources(init)
    assert sorted(sources) == sorted(package.__all__)
    for export, source in sources.items():
        # Importing a module of the same name would overwrite the export.
        assert source == name or not any(init.parent.glob(f"{export}.py")), export
        assert getattr(package, export) is getattr(importlib.import_module(source), export)
    assert set(package.__all__) <= set(dir(package))
    assert not hasattr(package, "no_such_name")


def test_importing_the_packages_loads_no_dependency() -> None:
    program = f"import sys, {', '.join(PACKAGES)}; print({{'asyncio', 'msgspec', 'numpy'}} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "set()\n"


def test_an_exported_module_can_be_the_first_import() -> None:
    program = "from ropewalk.storage import audit_journal; print(audit_journal.__name__)"
    assert (
        subprocess.check_output([sys.executable, "-c", program], text=True)
        == "ropewalk.storage.indexes.audit_journal\n"
    )
