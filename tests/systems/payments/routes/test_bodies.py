"""No operation drops a field that it does not know: a misspelt limit would be none."""

import asyncio
from collections.abc import Sequence
from typing import get_origin

import pytest

from ropewalk.coordination.locks.service import coordination
from ropewalk.runtime.service.operations import JSON, Operation
from ropewalk.runtime.service.service import Service
from ropewalk.systems.payments.service import payments
from tests.runtime.served import client_of, problem
from tests.support import patient_httpx as httpx


@pytest.mark.parametrize("service", [payments, coordination], ids=lambda service: service.name)
def test_a_field_that_there_is_none_of_is_refused_by_every_operation(service: Service) -> None:
    async def main() -> None:
        async with client_of(service) as (client, _):
            asked = [operation for operation in service.operations if JSON in operation.body]
            assert len(asked) > 5
            for operation in asked:
                await check(client, operation)

    async def check(client: httpx.AsyncClient, operation: Operation) -> None:
        path = operation.path.replace("{partition}", "0").replace("{", "").replace("}", "")
        message = {"niote": 1}
        body = [message] if get_origin(operation.body[JSON]) in (list, Sequence) else message
        refused = await client.request(operation.method, path, json=body)
        known = "Expected `str`" if path.endswith("/lookup") else "unknown field `niote`"
        assert known in problem(refused)["detail"], operation.path

    asyncio.run(main())
