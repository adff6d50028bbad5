"""Kafka messages that take effect, against commands over HTTP that run the same function with the same body.

One server takes both in turn. The broker is librdkafka's mock, in this process. The server is paused while a round's
messages are produced, so that the round measures how fast it works off a backlog.
"""

import signal
import time
from statistics import median

from confluent_kafka import Producer

from benchmarks.measures import PROCESSOR, Measure, Result, Setting
from benchmarks.servers.processes import processor_s
from benchmarks.servers.serving import Served, served

_CUSTOMERS = 500

_MESSAGES = 50_000
"""The messages of a round. The mock keeps about 5 MB in each of its four partitions."""


def run(setting: Setting) -> Result:
    """Measure messages and commands a second, in turn."""
    producer = Producer({"test.mock.num.brokers": 1, "log_level": 0, "enable.idempotence": True})
    [broker] = producer.list_topics("top-ups").brokers.values()
    command = ["ropewalk", "serve", "benchmarks.events.top_ups:app", "--engine", f"sqlite:{setting.folder}"]
    count = setting.scale.count(_MESSAGES)
    messages, commands, message_us, command_us = [], [], [], []
    with served(command, env={"BENCH_KAFKA": f"{broker.host}:{broker.port}"}) as server:
        for number in range(setting.scale.rounds + 1):
            setting.tell(f"round {number}")
            began_s = processor_s(server.process.pid)
            messages.append(count / _take_backlog(server, producer, count, number))
            between_s = processor_s(server.process.pid)
            done = server.load("events/top_ups.lua", setting.scale.seconds, {"customers": _CUSTOMERS})
            commands.append(done.per_second)
            message_us.append((between_s - began_s) / count * 1e6)
            command_us.append((processor_s(server.process.pid) - between_s) / done.requests * 1e6)
    details = {
        "messages/s": median(messages[1:]),
        "commands/s": median(commands[1:]),
        PROCESSOR: median(message_us[1:]),
        "processor µs for a command": median(command_us[1:]),
    }
    name = "Kafka messages that take effect a second, against commands over HTTP with the same body"
    ratio = details["messages/s"] / details["commands/s"]
    return Result([Measure(name, "times", ratio, must=1, aim=2, details=details)])


def _take_backlog(server: Served, producer: Producer, count: int, round_number: int) -> float:
    """Return the seconds in which a server handles so many waiting messages."""
    expected = server.get("/queries/total")["answer"] + count
    server.process.send_signal(signal.SIGSTOP)
    try:
        for number in range(count):
            value = f'{{"cents":1,"reference":"{round_number}-{number}"}}'
            producer.produce("top-ups", value, f"c{number % _CUSTOMERS}")
        producer.flush()
    finally:
        server.process.send_signal(signal.SIGCONT)
    began = time.perf_counter()
    while (total := server.get("/queries/total")["answer"]) < expected:
        time.sleep(0.05)
    if total != expected:
        raise AssertionError(f"{total - expected} messages have taken effect twice.")
    return time.perf_counter() - began
