"""Callers' text in messages and exceptions stays text in logs."""

import asyncio
import io
import logging
import traceback

from starlette.requests import Request
from starlette.responses import Response

from ropewalk.observability.escaping import escaped_traceback
from ropewalk.observability.logs import TextFormatter
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.operations import Operation
from tests.runtime.served import client_of, counters, with_operations

FORGED = "a\nERROR forged\r\x1b[31m\u2028"
ESCAPED = r"a\nERROR forged\u000d\u001b[31m\u2028"


def chained(text: str) -> BaseException:
    """Return an exception with this text in its message, its cause, the cause's context and a group's member."""
    try:
        try:
            try:
                raise ExceptionGroup("group", [OSError(text)])
            except ExceptionGroup:
                raise TypeError(text)  # noqa: B904
        except TypeError as cause:
            raise ValueError(text) from cause
    except ValueError as error:
        return error


def test_a_traceback_without_control_characters_is_pythons_own() -> None:
    error = chained("plain")
    assert escaped_traceback(error) + "\n" == "".join(traceback.format_exception(error))


def test_the_lines_of_any_logger_are_escaped_with_all_chained_exceptions() -> None:
    error = chained(FORGED)
    error.add_note(FORGED)
    record = logging.LogRecord("other", logging.ERROR, "", 0, "for %s", (FORGED,), (ValueError, error, None))
    text = TextFormatter().format(record)
    assert text.count(ESCAPED) == 4
    assert "\nERROR" not in text
    assert "\x1b" not in text


def test_the_handlers_of_an_embedding_program_get_escaped_text() -> None:
    async def fail(_: Node, request: Request) -> Response:
        raise ValueError(request.query_params["text"])

    async def main() -> None:
        service = with_operations(counters(), Operation(method="GET", path="/fail/{x}", summary="", handler=fail))
        async with client_of(service) as (client, _):
            assert (await client.get("/fail/%0Ab%1B", params={"text": FORGED})).status_code == 500

    log = io.StringIO()
    handler = logging.StreamHandler(log)
    logging.getLogger().addHandler(handler)
    try:
        asyncio.run(main())
    finally:
        logging.getLogger().removeHandler(handler)
    assert "GET /fail/\\nb\\u001b\n" in log.getvalue()
    assert f"ValueError: {ESCAPED}\n" in log.getvalue()
