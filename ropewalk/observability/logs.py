"""Log lines that name the trace they belong to, and logs sent to a collector.

    WARNING … trace_id=0af7651916cd43dd8448eb211c80319c span_id=b7ad6b7169203331

Checked by: tests/observability/test_telemetry.py
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final

from opentelemetry import trace

from ropewalk.observability.escaping import escape_record, escaped_traceback, one_line
from ropewalk.observability.exporters import exporters_of, resource_of

LOG = logging.getLogger("ropewalk")

_SENDERS: Final = ("opentelemetry", "urllib3", "requests", "grpc")
"""The exporters' own loggers, which are not exported: an unreachable collector would cause a feedback loop."""


class TextFormatter(logging.Formatter):
    """A plain text formatter that appends the trace and span ids while a request is traced."""

    def __init__(self) -> None:
        super().__init__("%(levelname)s %(message)s")

    def format(self, record: logging.LogRecord) -> str:
        """Return the escaped text of a record of any logger."""
        escape_record(record)
        return super().format(record)

    def formatMessage(self, record: logging.LogRecord) -> str:
        """Format a log line without its traceback, appending the current trace and span ids."""
        line = super().formatMessage(record)
        span = trace.get_current_span().get_span_context()
        if not span.is_valid:
            return line
        return f"{line} trace_id={trace.format_trace_id(span.trace_id)} span_id={trace.format_span_id(span.span_id)}"


@contextmanager
def exported_logs(service: str, logger: str = "") -> Iterator[None]:
    """Export a logger's records, by default all, during the block, if OpenTelemetry's variables configure that."""
    try:
        handler = _exporting_handler(service)
    except (ImportError, AttributeError, TypeError) as error:
        LOG.warning("Logs are not exported: this release of OpenTelemetry has another API for them (%s).", error)
        handler = None
    if handler is None:
        yield
        return
    source = logging.getLogger(logger)
    handlers: list[logging.Handler] = [handler]
    if not source.hasHandlers() and logging.lastResort is not None:
        # Python prints warnings by itself only while a logger has no handler.
        handlers.append(logging.lastResort)
    for each in handlers:
        source.addHandler(each)
    try:
        yield
    finally:
        for each in handlers:
            source.removeHandler(each)
        handler.provider.shutdown()


def _exporting_handler(service: str) -> _Sent | None:
    exporters = exporters_of("logs")
    if not exporters:
        return None
    provider = _logs_module("opentelemetry.sdk.logs").LoggerProvider(resource=resource_of(service))
    for exporter in exporters:
        provider.add_log_record_processor(
            _logs_module("opentelemetry.sdk.logs.export").BatchLogRecordProcessor(exporter)
        )
    return _Sent(provider, _logs_module("opentelemetry.logs"))


def _logs_module(name: str) -> Any:
    """Import a module of OpenTelemetry's logs, whose name has an underscore until they are declared stable."""
    try:
        return import_module(name)
    except ImportError:
        return import_module(name.replace(".logs", "._logs"))


class _Sent(logging.Handler):
    """A handler that forwards log records to OpenTelemetry, which adds the trace."""

    def __init__(self, provider: Any, api: Any) -> None:
        super().__init__()
        self.provider = provider
        self._new_record, self._severity = api.LogRecord, api.SeverityNumber

    def emit(self, record: logging.LogRecord) -> None:
        if record.name.partition(".")[0] in _SENDERS:
            return
        try:
            self.provider.get_logger(record.name).emit(
                self._new_record(
                    timestamp=int(record.created * 1e9),
                    # DEBUG is 5, INFO 9, WARNING 13, ERROR 17, and anything above 21.
                    severity_number=self._severity(1 + 4 * min(5, max(0, record.levelno // 10))),
                    severity_text=record.levelname,
                    body=one_line(record.getMessage()),
                    attributes=_raised(record),
                )
            )
        except AttributeError, TypeError:
            self.handleError(record)


def _raised(record: logging.LogRecord) -> dict[str, str]:
    """Return a record's exception as attributes of OpenTelemetry's semantic conventions."""
    kind, error, _ = record.exc_info or (None, None, None)
    if kind is None or error is None:
        return {}
    return {
        "exception.type": kind.__name__,
        "exception.message": one_line(str(error)),
        "exception.stacktrace": escaped_traceback(error),
    }
