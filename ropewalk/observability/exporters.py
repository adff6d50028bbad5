"""Exporters for traces, logs and metrics, configured by OpenTelemetry's environment variables.

    OTEL_TRACES_EXPORTER, OTEL_LOGS_EXPORTER, OTEL_METRICS_EXPORTER    otlp, console, none, or several with commas
    OTEL_EXPORTER_OTLP_ENDPOINT, OTEL_EXPORTER_OTLP_TRACES_ENDPOINT …  where OTLP goes
    OTEL_EXPORTER_OTLP_PROTOCOL, OTEL_EXPORTER_OTLP_TRACES_PROTOCOL …  http/protobuf, grpc or http/json
    OTEL_SDK_DISABLED                                                  true: nothing is sent

OTLP is the default exporter, once an endpoint is given: a service that nobody configured sends nothing. What can't be
understood is ignored with a warning, as the specification asks.

Checked by: tests/observability/test_telemetry.py, tests/cli/test_serve.py
"""

import logging
import os
from functools import cache
from importlib.metadata import entry_points
from typing import TYPE_CHECKING, Any, Final, Literal

if TYPE_CHECKING:
    from opentelemetry.sdk.resources import Resource

LOG: Final = logging.getLogger("ropewalk")

Signal = Literal["traces", "logs", "metrics"]

_HTTP: Final = "http/protobuf"
_PROTOCOLS: Final = {
    _HTTP: ("otlp_proto_http", "opentelemetry-exporter-otlp-proto-http"),
    "grpc": ("otlp_proto_grpc", "opentelemetry-exporter-otlp-proto-grpc"),
    "http/json": ("otlp_json_http", "opentelemetry-exporter-otlp-json-http"),
}
"""The exporter's name and package for each OTLP protocol."""


def exporters_of(signal: Signal) -> list[Any]:
    """Create the exporters that the environment configures for a signal. The list may be empty."""
    if _variable("OTEL_SDK_DISABLED").lower() == "true":
        return []
    chosen = _variable(f"OTEL_{signal.upper()}_EXPORTER") or ("otlp" if _of_signal(signal, "ENDPOINT") else "none")
    names = dict.fromkeys(name.strip().lower() for name in chosen.split(","))
    found = [_exporter(signal, name) for name in names if name not in ("", "none")]
    return [exporter for exporter in found if exporter is not None]


def resource_of(service: str) -> Resource:
    """Return the OpenTelemetry resource, named by OTEL_SERVICE_NAME, OTEL_RESOURCE_ATTRIBUTES or `service`."""
    # Imported here, as everywhere in this package: a process that sends nothing needs no SDK.
    from opentelemetry.sdk.resources import SERVICE_NAME, Resource

    is_named = _variable("OTEL_SERVICE_NAME") or f"{SERVICE_NAME}=" in _variable("OTEL_RESOURCE_ATTRIBUTES")
    return Resource.create() if is_named else Resource.create({SERVICE_NAME: service})


def _exporter(signal: Signal, name: str) -> Any | None:
    if name == "prometheus" and signal == "metrics":
        # They are always at /metrics, in addition to any exporter.
        return None
    package = ""
    if name == "otlp":
        name, package = _otlp(signal)
    found = next(iter(entry_points(group=f"opentelemetry_{signal}_exporter", name=name)), None)
    if found is not None:
        return found.load()()
    if package:
        _warn(
            "No telemetry is sent: the chosen OTEL_EXPORTER_OTLP_PROTOCOL needs a package. Install it "
            f"with pip install {package}."
        )
    else:
        _warn(f"Ignoring OTEL_{signal.upper()}_EXPORTER: no installed package has an exporter named {name!r}.")
    return None


def _otlp(signal: Signal) -> tuple[str, str]:
    protocol = _of_signal(signal, "PROTOCOL") or _HTTP
    if protocol not in _PROTOCOLS:
        _warn(f"Ignoring OTEL_EXPORTER_OTLP_PROTOCOL {protocol!r}. Use one of {', '.join(_PROTOCOLS)}.")
        protocol = _HTTP
    return _PROTOCOLS[protocol]


def _of_signal(signal: Signal, what: str) -> str:
    """Return an OTLP setting for one signal, falling back to the general variable."""
    return _variable(f"OTEL_EXPORTER_OTLP_{signal.upper()}_{what}") or _variable(f"OTEL_EXPORTER_OTLP_{what}")


def _variable(name: str) -> str:
    return os.environ.get(name, "").strip()


@cache
def _warn(message: str) -> None:
    """Log a warning only once, even if it applies to all three signals."""
    LOG.warning(message)
