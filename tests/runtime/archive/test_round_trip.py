"""The smallest use of an archive, for `make quick`."""

import pytest

from tests.runtime.archive.test_archive import archived, fill, purses, scenario
from tests.runtime.replicas.test_replicas import passed

pytestmark = pytest.mark.quick


@scenario
async def test_a_restore_has_exactly_the_writes_until_its_moment(bucket):
    async with archived(bucket) as node:
        times = await fill(node, 3)
        await passed(3)
    assert [(await purses(bucket, at_ns))["a"] for at_ns in times] == [1, 2, 3]
