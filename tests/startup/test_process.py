"""An embedded app is a guest in its process."""

import os
import subprocess
import sys

from tests.cli.running import ROOT

PROLOGUE = """
import logging
from opentelemetry import trace
from ropewalk import App
from ropewalk.observability.trace_buffer import KEPT
from ropewalk.observability.traces import TRACER, is_tracing
"""


def run(script, **variables):
    words = [sys.executable, "-c", script]
    return subprocess.run(
        words, cwd=ROOT, env=os.environ | variables, capture_output=True, text=True, timeout=150, check=False
    )


def test_telemetry_is_opt_in_and_exported_once_however_often_apps_are_opened():
    script = """
import resource, threading
limits = 512, resource.getrlimit(resource.RLIMIT_NOFILE)[1]
resource.setrlimit(resource.RLIMIT_NOFILE, limits)

def emit(text):
    TRACER.start_span(f"span-{text}").end()
    logging.getLogger("ropewalk").warning(f"log-{text}")
    logging.getLogger("program").warning("private")

with App("a").open("memory:"):
    assert not is_tracing()
    assert "ropewalk liveness" not in [each.name for each in threading.enumerate()]
    emit("default")
with App("a").open("memory:", telemetry=True):
    with App("b").open("memory:", telemetry=True):
        emit("both")
    emit("one")
emit("closed")
with App("a").open("memory:", telemetry=True):
    emit("again")
assert resource.getrlimit(resource.RLIMIT_NOFILE) == limits
"""
    done = run(
        PROLOGUE + script,
        OTEL_TRACES_EXPORTER="console",
        OTEL_LOGS_EXPORTER="console",
    )
    assert done.returncode == 0, done.stderr
    for text, count in {"default": 0, "both": 1, "one": 1, "closed": 0, "again": 1}.items():
        assert (done.stdout.count(f"span-{text}"), done.stdout.count(f"log-{text}")) == (count, count), text
        assert done.stderr.count(f"log-{text}") == 1
    assert "private" not in done.stdout


def test_the_console_is_added_to_a_programs_own_provider_and_gets_only_our_spans():
    script = """
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
own = TracerProvider()
own.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter()))
trace.set_tracer_provider(own)
for _ in range(2):
    with App("a").open("memory:", telemetry=True), own.get_tracer("web").start_as_current_span("theirs") as span:
        TRACER.start_span("ours").end()
    assert [each.name for each in KEPT.get(f"{span.context.trace_id:032x}")] == ["ours"]
"""
    done = run(PROLOGUE + script, OTEL_TRACES_EXPORTER="console")
    assert done.returncode == 0, done.stderr
    assert "Overriding" not in done.stderr
    assert (done.stdout.count('"ours"'), done.stdout.count('"theirs"')) == (2, 2)


def test_a_healthy_loop_does_not_hide_the_hang_of_another():
    script = """
import asyncio
from ropewalk.host.liveness import exit_if_blocked
healthy, hanging = asyncio.new_event_loop(), asyncio.new_event_loop()
with exit_if_blocked(healthy, 600), exit_if_blocked(hanging, 0.3):
    healthy.run_forever()
"""
    done = run(script)
    assert done.returncode == 1
    assert "Timeout" in done.stderr
