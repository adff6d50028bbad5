"""10,000 messages each way are right through kills of the app, failovers and an outage of the broker."""

from contextlib import ExitStack, suppress

import pytest

from tests.cli.running import running
from tests.events.kafka.test_sink import numbers_in
from tests.storage.nats.conftest import one_server  # noqa: F401 - a fixture
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync

KEYS = [f"key-{number}" for number in range(100)]
ROUNDS, NUMBERS_A_ROUND = 5, 20


class Nodes:
    """Two nodes of the relay on NATS."""

    def __init__(self, servers, folder, environment, stack):
        self._servers, self._folder, self._environment, self._stack = servers, folder, environment, stack
        self.running = {}

    def start(self, name):
        engine = (
            f"nats://{self._servers.addresses[0]}?monitor=off&replicas=1&name={name}&folder={self._folder / name}"
        )
        words = "serve", "tests.events.kafka.relay:app", "--engine", engine
        self.running[name] = self._stack.enter_context(running(*words, environment=self._environment))

    def kill(self, name):
        process = self.running.pop(name).process
        process.kill()
        process.wait()

    def leader(self):
        for name, node in self.running.items():
            if 'ropewalk_leads{partition="0",service="relay"} 1' in httpx.get(f"{node.url}/metrics").text:
                return name
        return None

    def journals(self):
        with suppress(httpx.HTTPStatusError):
            url = next(iter(self.running.values())).url
            return httpx.get(f"{url}/queries/read").raise_for_status().json()["answer"]
        return {}

    def wait_for_more_than(self, count):
        until_sync(lambda: sum(map(len, self.journals().values())) > count)


@pytest.mark.second_tier
def test_messages_and_events_are_right_through_kills_failovers_and_an_outage(mock, one_server, tmp_path):  # noqa: F811
    given, sent = mock.topic(4), mock.topic(4)
    environment = {"SERVERS": mock.servers, "INPUT": given.name, "OUTPUT": sent.name}
    expected = {key: [*range(ROUNDS * NUMBERS_A_ROUND)] for key in KEYS}

    def begin_round(round_number):
        """Send a round's messages, and return when the first have taken effect."""
        numbers = range(round_number * NUMBERS_A_ROUND, (round_number + 1) * NUMBERS_A_ROUND)
        mock.produce(given, [(key, str(number)) for number in numbers for key in KEYS])
        nodes.wait_for_more_than(numbers[0] * len(KEYS))

    with ExitStack() as stack:
        nodes = Nodes(one_server, tmp_path, environment, stack)
        nodes.start("a")
        begin_round(0)
        nodes.kill("a")

        for name in "ab":
            nodes.start(name)
        begin_round(1)
        nodes.kill(leader := until_sync(nodes.leader))

        nodes.start(leader)
        begin_round(2)
        with mock.down():
            nodes.kill(leader := until_sync(nodes.leader))
            nodes.start(leader)
            until_sync(nodes.leader)

        begin_round(3)
        with mock.down():
            # This time the clients lose their connections, and must find the broker again.
            until_sync(nodes.journals)
        begin_round(4)
        nodes.kill(until_sync(nodes.leader))

        nodes.wait_for_more_than(ROUNDS * NUMBERS_A_ROUND * len(KEYS) - 1)
        until_sync(lambda: sum(map(len, numbers_in(mock, sent).values())) >= 10_000, every_s=0.5)
        assert nodes.journals() == expected
    assert numbers_in(mock, sent) == expected
