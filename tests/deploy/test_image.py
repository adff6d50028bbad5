"""The Dockerfile passes its linter, and installs the versions that are tested."""

import re
from pathlib import Path

from tests.deploy.test_files import DEPLOY, said

DOCKERFILE = DEPLOY / "Dockerfile"


def test_hadolint_finds_nothing() -> None:
    assert said("hadolint", DOCKERFILE) == ""


def test_the_image_installs_the_versions_that_are_tested(tmp_path: Path) -> None:
    [(before, name)] = re.findall(
        r"^RUN (.+) \\\n +&& pip install .*--constraint (\S+)", DOCKERFILE.read_text(), re.M
    )
    said("cp", DEPLOY.parent / "constraints.txt", tmp_path)
    said("sh", "-c", before, cwd=tmp_path)
    lines = [line for line in (tmp_path / name).read_text().splitlines() if line and not line.startswith("#")]
    assert any(line.startswith("msgspec==") for line in lines)
    assert [line for line in lines if "--hash" in line or line.endswith("\\")] == []
