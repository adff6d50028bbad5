"""An ignored element reaches its sender and the operator, within bounds."""

import json

import pytest
from starlette.responses import Response

from ropewalk.http import IgnoredElement, add_warning_headers, parse_warning_headers, report_ignored
from tests.runtime.served import client_of, counters
from tests.support.attention import ignored_notices


@pytest.mark.anyio
async def test_each_sender_is_warned_but_the_log_only_once_and_the_notice_quotes_nobody(caplog):
    element = IgnoredElement("EDI", "tip", "It is not paid.")
    async with client_of(counters()) as (client, node):
        for sender in "ada", "bob":
            response = Response()
            report_ignored(node, [element, element], source=sender, response=response)
            assert response.headers.getlist("warning") == ['299 - "tip is ignored. It is not paid."']
        health = await client.get("/health")
    assert (ignored_notices(health.json()), health.json()["attention"]) == (["EDI tip"], [])
    assert "bob" not in health.text
    assert [each for each in caplog.messages if "EDI" in each] == ["EDI, ada: tip is ignored. It is not paid."]


def test_headers_stay_small_and_valid_whatever_the_warnings_say():
    response = Response()
    add_warning_headers(response, ['"\r\n' + "\N{SNOWMAN}" * 5_000] * 20)
    headers = response.headers.getlist("warning")
    assert all(each.isascii() and each.isprintable() for each in headers)
    assert sum(map(len, headers)) < 2_500
    assert json.loads(headers[-1].removeprefix("299 - ")) == "Further warnings: 15."


def test_many_short_warnings_all_fit_and_are_read_back_also_if_a_proxy_joins_them():
    response, warnings = Response(), [f'"{number}", nié \\' for number in range(20)]
    add_warning_headers(response, warnings)
    joined = ", ".join(['110 proxy "stale"', *response.headers.getlist("warning")])
    assert parse_warning_headers([joined]) == warnings
