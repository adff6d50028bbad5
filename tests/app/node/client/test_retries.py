"""An app's calls are retried until their deadline, and never sooner than the server has asked."""

import asyncio
import random
from itertools import pairwise
from types import SimpleNamespace

import pytest

from ropewalk.app.node import local_backend
from ropewalk.app.node.client import remote
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.http.clients.transport import HttpRequest, error_of
from ropewalk.net.resilience.client import Client
from ropewalk.net.resilience.outcomes import ForeignAnswer
from ropewalk.testing.virtual_time import run_virtual
from tests.support import patient_httpx as httpx


def response(status, retry_after=None, **problem):
    headers = {} if retry_after is None else {"Retry-After": retry_after}
    return httpx.Response(status, headers=headers, json=problem, request=httpx.Request("POST", "http://127.0.0.1"))


def failing_call(backend, *responses, deadline_s):
    """Return the error of a call that gets these responses, the last one repeatedly, and its attempts' times."""
    times = []

    async def send(*_, **__):
        times.append(asyncio.get_running_loop().time())
        raise error_of(responses[min(len(times), len(responses)) - 1])

    async def main():
        if backend is local_backend:
            return await local_backend.retrying(send, deadline_s=deadline_s)
        client = Client([SimpleNamespace(name="a", send=send)], draw=random.Random(1).random)
        function, request = SimpleNamespace(code=SimpleNamespace(is_worker=False)), HttpRequest("POST", "/", key="k")
        return await remote._send(SimpleNamespace(http=client), function, request, deadline_s)

    with pytest.raises(RopewalkError) as raised:
        run_virtual(main())
    return raised.value, [each - times[0] for each in times]


@pytest.mark.parametrize("backend", [local_backend, remote])
@pytest.mark.parametrize(
    ("busy", "kind"),
    [
        (response(503, "20", type="not_accepted", retry_after_s=20), NotAccepted),
        (response(429, "20", type="about:blank"), NotAccepted),
        (response(429, "20"), NotAccepted),
        (response(503, "20"), OutcomeUnknown),
    ],
)
def test_retry_after_is_honoured(backend, busy, kind):
    error, times = failing_call(backend, busy, deadline_s=10)
    assert isinstance(error, kind)
    assert (times, error.retry_after_s) == ([0], 20)
    _, times = failing_call(backend, busy, deadline_s=50)
    assert [int(later - earlier) for earlier, later in pairwise(times)] == [20, 20]


@pytest.mark.parametrize("backend", [local_backend, remote])
def test_a_call_is_tried_until_its_deadline_and_one_unknown_outcome_stays_unknown(backend):
    busy = response(503, type="not_accepted", retry_after_s=0.1)
    error, times = failing_call(backend, response(502), busy, deadline_s=60)
    assert isinstance(error, OutcomeUnknown)
    assert 59.5 < times[-1] < 60
    assert len(times) < 200


def test_a_wrong_url_is_not_tried_until_the_deadline():
    error, times = failing_call(remote, response(404), deadline_s=60)
    assert isinstance(error, ForeignAnswer)
    assert times[-1] < 1
