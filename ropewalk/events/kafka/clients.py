"""The thread in which a topic's clients block, and the translation of their errors.

Promise:    no blocking call of librdkafka runs on the event loop, and each text from it is redacted.
Checked by: tests/events/kafka/test_topic.py, test_source.py
"""

import asyncio
import logging
import re
import sys
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from confluent_kafka import KafkaError, KafkaException

from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.events.kafka.topic import KafkaTopic
from ropewalk.host.greenlets import has_green_threads
from ropewalk.host.threads import WorkThread

T = TypeVar("T")

CLIENT_LOG: Final = logging.getLogger("ropewalk.kafka")

POLL_S: Final = 0.2
"""The longest wait for messages or acknowledgements in one call, after which the thread can stop."""

NO_CREATION: Final = {"allow.auto.create.topics": False}

_CLOSE_S: Final = 2.0
"""How long a node waits for its clients to close. Without a broker they take longer, and finish on their own."""

_TIMING: Final = re.compile(r" \(after \d+ms in state [^()]*(\(s\)[^()]*)?\)")
"""The part of an error that differs at each attempt, and would make the log repeat it."""

_NEEDS_OPERATOR: Final = frozenset(
    {
        KafkaError._AUTHENTICATION,
        KafkaError._AUTO_OFFSET_RESET,
        KafkaError._BAD_COMPRESSION,
        KafkaError._BAD_MSG,
        KafkaError._INVALID_ARG,
        KafkaError._SSL,
        KafkaError.CLUSTER_AUTHORIZATION_FAILED,
        KafkaError.MSG_SIZE_TOO_LARGE,
        KafkaError.TOPIC_AUTHORIZATION_FAILED,
    }
)
"""The errors that no retry mends."""

_ADVICE: Final = {
    KafkaError._AUTO_OFFSET_RESET: " If the topic was recreated or truncated, give `after` the last offset to skip.",
    KafkaError._BAD_COMPRESSION: " If the batch expands to over 100 MB, raise the setting receive.message.max.bytes.",
    KafkaError._BAD_MSG: " Make an intact replica the leader, or skip the batch with `after`.",
}


class ClientThread:
    """A thread for the clients of one topic."""

    def __init__(self, topic: KafkaTopic) -> None:
        self.topic = topic
        self.connection_error: KafkaError | None = None
        """The last error of a connection, which explains a timeout."""
        self.has_lost_cluster = False
        """True once all brokers have been unreachable."""
        self._thread = WorkThread(topic.label)

    def settings(self, defaults: Mapping[str, object], fixed: Mapping[str, object]) -> dict[str, Any]:
        """Return a client's settings: the user's, between `defaults` and those that are `fixed`."""
        own = {"bootstrap.servers": self.topic.servers, "error_cb": self._note_error, "logger": self}
        return {"client.id": "ropewalk", **defaults, **self.topic.settings, **fixed, **own}

    async def call(self, work: Callable[[], T]) -> T:
        """Run a function in the thread. Raises Rejected or NotAccepted for an error of Kafka."""
        outcome = await self._start(work)
        if isinstance(outcome, RopewalkError):
            raise outcome
        return outcome

    async def close(self, close_clients: Callable[[], None]) -> None:
        """End the thread after a last function."""
        closed = self._start(close_clients)
        self._thread.close(wait=False)
        await asyncio.wait([closed], timeout=_CLOSE_S)

    def translated(self, error: KafkaError) -> RopewalkError:
        """Return the exception for an error of Kafka."""
        if error.code() in (KafkaError._TRANSPORT, KafkaError._TIMED_OUT):
            error = self.connection_error or error
        kind = Rejected if error.code() in _NEEDS_OPERATOR else NotAccepted
        text = self.topic.redact(_TIMING.sub("", error.str()))
        return kind(f"Kafka at {self.topic.servers}: {text.rstrip('.')}.{_ADVICE.get(error.code(), '')}")

    def log(self, _level: int, template: str, *values: object) -> None:
        """Take a line of librdkafka's log, as a logger does. It repeats each error many times a second."""
        if CLIENT_LOG.isEnabledFor(logging.DEBUG):
            CLIENT_LOG.debug("%s", self.topic.redact(template % values))

    def _start(self, work: Callable[[], T]) -> asyncio.Future[T | RopewalkError]:
        if has_green_threads():
            # The thread is a greenlet then, and a call that blocks in C would stop all others.
            return self._thread.do(lambda: sys.modules["gevent"].get_hub().threadpool.apply(self._attempt, (work,)))
        return self._thread.do(lambda: self._attempt(work))

    def _attempt(self, work: Callable[[], T]) -> T | RopewalkError:
        """Return an error rather than raise it, so that no traceback has the settings or the unredacted text."""
        try:
            return work()
        except RopewalkError as error:
            return type(error)(str(error))
        except Exception as error:  # noqa: BLE001 - a callback in the settings may raise anything
            if isinstance(error, KafkaException) and isinstance(error.args[0], KafkaError):
                return self.translated(error.args[0])
            return Rejected(f"The Kafka client raises {type(error).__name__}: {self.topic.redact(str(error))}")

    def _note_error(self, error: KafkaError) -> None:
        if error.code() == KafkaError._ALL_BROKERS_DOWN:
            self.has_lost_cluster = True
        else:
            self.connection_error = error
