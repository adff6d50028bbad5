"""A Kafka topic with the settings of its clients, and the messages that it holds.

Promise:    no setting can break the promises of the source or the sink, and no secret among them is shown.
Checked by: tests/events/kafka/test_topic.py
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from importlib.util import find_spec
from typing import Final, Literal

import msgspec

from ropewalk.errors import Rejected
from ropewalk.extras import KAFKA, install_command

LABEL_PREFIX: Final = "kafka:"

CONSUMER_SETTINGS: Final[Mapping[str, object]] = {
    "isolation.level": "read_committed",
    "enable.auto.commit": False,
    "auto.offset.reset": "error",
    # The end of a partition says how far the gap after its last message reaches.
    "enable.partition.eof": True,
}
PRODUCER_SETTINGS: Final[Mapping[str, object]] = {
    "acks": "all",
    "enable.idempotence": True,
    # Otherwise later messages pass one that the broker refuses.
    "enable.gapless.guarantee": True,
    "message.timeout.ms": 0,
    "delivery.report.only.error": False,
}
"""The settings on which the promises rest. Users may only repeat them."""

_WAITS: Final = "An event waits until Kafka has it."
_ACKNOWLEDGED: Final = "An event counts as sent when all in-sync replicas have it."
_ORDERED: Final = "A retry must not reorder events."
_REPORTED: Final = "Ropewalk handles the client's reports itself. Its log goes to the logger ropewalk.kafka."
_RESERVED: Final = {
    "bootstrap.servers": "Pass the brokers as `servers`.",
    "metadata.broker.list": "Pass the brokers as `servers`.",
    "isolation.level": "Aborted transactions must not take effect.",
    "enable.auto.commit": "Offsets are stored with the app's data.",
    "auto.commit.enable": "Offsets are stored with the app's data.",
    "auto.offset.reset": "A reset would skip or repeat messages. Use `start` or `accept_missed`.",
    "enable.partition.eof": "Ropewalk must see the end of a partition.",
    "acks": _ACKNOWLEDGED,
    "request.required.acks": _ACKNOWLEDGED,
    "enable.idempotence": _ORDERED,
    "enable.gapless.guarantee": _ORDERED,
    "message.timeout.ms": _WAITS,
    "delivery.timeout.ms": _WAITS,
    "transactional.id": "Ropewalk sends events without transactions.",
    "default.topic.config": "Give its members as settings of their own.",
    "test.mock.num.brokers": "Each client would get a cluster of its own. Start the mock in another process.",
    **dict.fromkeys(("delivery.report.only.error", "on_delivery", "on_commit", "error_cb", "logger"), _REPORTED),
}
"""Why each of these settings is refused."""

_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,249}")
_SERVER: Final = re.compile(r"([A-Za-z_]+://)?([\w.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]{1,5})?")
_SECRET_SETTING: Final = re.compile("password|passphrase|secret|username|pem|ssl_key|config|extensions")
_USERINFO: Final = re.compile(r"(?<=://)[^/\s]*@")
_HIDDEN: Final = "***"


class KafkaMessage(msgspec.Struct, frozen=True, gc=False):
    """A message that was read. `time_ms` is its timestamp, or -1. A tombstone has no `value`.

    If it `has_invalid_headers`, a name is not UTF-8, and `headers` is empty. `leader_epoch` numbers the leader that
    has stored it, if the broker tells that.
    """

    partition: int
    offset: int
    time_ms: int
    key: bytes | None
    value: bytes | None
    headers: Mapping[str, bytes]
    has_invalid_headers: bool = False
    leader_epoch: int | None = None


@dataclass(frozen=True)
class KafkaTopic:
    """A Kafka topic, for `@app.subscribe` and `with_kafka`. Defining it connects to nothing.

    Args:
        name: The topic's name.
        servers: The bootstrap servers, as "host:9092,other:9092" or a list.
        settings: Further settings of librdkafka, such as those for SASL and TLS.
        alias: The name under which positions are stored. The default is the topic's name.
        start: Where a new subscriber or sink begins: at the "earliest" retained message, or after the "latest".
        ordered_by: Whether a subscriber keeps the order of each "partition", or only of each "key".
        deduplicate_s: For how long a subscriber drops the repeats of a CloudEvent. With 0 it drops none.
    """

    name: str
    servers: str | Sequence[str]
    _: KW_ONLY
    settings: Mapping[str, object] = field(default_factory=dict, repr=False, hash=False)
    alias: str = ""
    start: Literal["earliest", "latest"] = "earliest"
    ordered_by: Literal["partition", "key"] = "partition"
    deduplicate_s: int = 86_400

    def __post_init__(self) -> None:
        object.__setattr__(self, "alias", self.alias or self.name)
        object.__setattr__(self, "servers", _joined(self.servers))
        object.__setattr__(self, "settings", _checked(self.settings))
        if not all(isinstance(each, str) and _NAME.fullmatch(each) for each in (self.name, self.alias)):
            raise Rejected("A topic's name and alias have 1 to 249 ASCII letters, digits, dots, dashes or `_`.")
        if self.start not in ("earliest", "latest"):
            raise Rejected(f'`start` is "earliest" or "latest", not {self.start!r}.')
        if self.ordered_by not in ("partition", "key"):
            raise Rejected(f'`ordered_by` is "partition" or "key", not {self.ordered_by!r}.')
        if type(self.deduplicate_s) is not int or not 0 <= self.deduplicate_s <= 366 * 86_400:
            raise Rejected(f"`deduplicate_s` is a whole number of seconds up to a year, not {self.deduplicate_s!r}.")
        if find_spec("confluent_kafka") is None:
            raise Rejected(f"Kafka needs the extra `kafka`. Install it with: {install_command(*KAFKA)}")

    @property
    def label(self) -> str:
        """The topic's name as a source or a reader. No service can have it."""
        return LABEL_PREFIX + self.alias

    def redact(self, text: str) -> str:
        """Return a text of the client library without the secrets of the settings."""
        for secret in sorted(self._secrets(), key=len, reverse=True):
            text = text.replace(secret, _HIDDEN)
        return _USERINFO.sub(f"{_HIDDEN}@", text)

    def _secrets(self) -> Iterator[str]:
        for name, value in self.settings.items():
            if _SECRET_SETTING.search(name):
                text = value.decode(errors="replace") if isinstance(value, bytes) else str(value)
                # An error about a list of `name=value` quotes the rest of it.
                parts = re.split(r"[\s,=]+", text) if name.endswith(("config", "extensions")) else []
                yield from filter(None, (text, *parts))


def _joined(servers: str | Sequence[str]) -> str:
    """Return the bootstrap servers as one text. The error doesn't quote them, since they may have a password."""
    given = servers.split(",") if isinstance(servers, str) else servers
    names = [str(each).strip() for each in given] if isinstance(given, Sequence) else []
    if not names or not all(map(_SERVER.fullmatch, names)):
        raise Rejected('`servers` lists brokers, as in "kafka-1:9092,kafka-2:9092". Put credentials in `settings`.')
    return ",".join(names)


def _checked(settings: Mapping[str, object]) -> dict[str, object]:
    """Return a copy of a user's settings. Raises Rejected for one that would break a promise."""
    if not isinstance(settings, Mapping) or not all(isinstance(name, str) for name in settings):
        raise Rejected('`settings` maps names to values, as in {"security.protocol": "SSL"}.')
    fixed = {**CONSUMER_SETTINGS, **PRODUCER_SETTINGS}
    for given, value in settings.items():
        # librdkafka accepts this prefix for the settings of topics.
        name = given.removeprefix("topic.")
        is_repeated = name in fixed and str(value).lower() == str(fixed[name]).lower()
        if name in _RESERVED and not is_repeated:
            raise Rejected(f"Remove the Kafka setting {given}. {_RESERVED[name]}")
        if name == "partitioner" and value == "random":
            raise Rejected("The partitioner `random` would reorder the events of a subject. Use another one.")
        if value is None:
            raise Rejected(f"The Kafka setting {given} is None. Give it a value, or remove it.")
    return dict(settings)
