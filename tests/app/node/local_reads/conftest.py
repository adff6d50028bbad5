"""Skips these tests on systems without local reads."""

import sys

import pytest

from tests.requirements import skip_as_impossible


@pytest.fixture(autouse=True, scope="module")
def _linux():
    if sys.platform != "linux":
        skip_as_impossible("local reads need Linux")
