"""The soak run's Kafka: three mock brokers, of which one is down for a part of each round."""

from contextlib import ExitStack

from tests.events.kafka.brokers import MockCluster
from tests.soak.untidy import TOPIC

BROKERS = 3
PARTITIONS = 24


class Brokers(MockCluster):
    def __init__(self):
        super().__init__(BROKERS)
        self.create(TOPIC.name, PARTITIONS)
        self._outage, self._round = ExitStack(), 0
        self._assign_leaders()

    def _assign_leaders(self):
        for partition in range(PARTITIONS):
            self.set_leader(TOPIC, partition, 1 + (partition + self._round) % BROKERS)

    def lose_broker(self):
        self._outage.enter_context(self.down(1 + self._round % BROKERS))

    def restore_broker(self):
        """Start the lost broker again, and give each partition another leader."""
        self._outage.close()
        self._round += 1
        self._assign_leaders()
