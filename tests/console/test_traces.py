"""A trace says where a request spent its time, on all nodes, and leads to what it is about."""

import asyncio

import pytest

from ropewalk.console.tracing import CONSOLE_SYSTEMS_VARIABLE, Traces
from ropewalk.host.ports import claim_ports
from ropewalk.observability.trace_buffer import KeptSpan, TraceBuffer
from ropewalk.runtime.cluster import Cluster
from tests.console.consoles import Opened
from tests.console.test_pages import with_console
from tests.runtime.served import counters

MS = 10**6
ID = f"{7:032x}"


def test_the_steps_of_all_nodes_come_in_the_order_in_which_they_began() -> None:
    async def main() -> None:
        kept = TraceBuffer()
        traces = Traces(Cluster("a", dict, None), kept)
        kept.add(KeptSpan(ID, "2", "1", "append", 20 * MS, 30 * MS, attributes={"ropewalk.log": "bank/0"}))
        kept.add(KeptSpan(ID, "1", "", "POST /pay", 10 * MS, 50 * MS))
        assert [(each.node, each.span.name) for each in await traces.find(ID)] == [
            ("a", "POST /pay"),
            ("a", "append"),
        ]
        [newest] = await traces.newest(notable=False)
        assert (newest.name, newest.took_ns, newest.spans) == ("POST /pay", 40 * MS, 2)
        assert await traces.newest(notable=True) == []

    asyncio.run(main())


def test_a_trace_is_a_page_with_its_steps_and_links() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        from ropewalk.observability.trace_buffer import KEPT

        log = {"ropewalk.log": "flights-sagas/0", "ropewalk.tag": "do/0/1/a/b"}
        KEPT.add(KeptSpan(ID, "1", "", "POST /pay", 10 * MS, 50 * MS, "card 4111111111111111", log))
        page = (await console.http.get(f"/console/traces/{ID}")).text
        assert "1 step in 40.0 ms" in page
        assert 'href="/console/sagas/a%2Fb?service=flights"' in page
        assert "4111111111111111" not in page
        assert ID in (await console.http.get("/console/traces?only=notable")).text
        KEPT.add(KeptSpan(ID, "2", "1", "append", 20 * MS, 30 * MS, attributes={"ropewalk.position": "7"}))
        KEPT.add(KeptSpan(ID, "3", "2", "job send", 30 * MS, 40 * MS))
        shown, folded = (await console.http.get(f"/console/traces/{ID}")).text.split("<details>")
        assert (">· job send" in shown, "append" in shown, "append" in folded) == (True, False, True)


async def answer_nonsense(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer a request with a text that is no UTF-8."""
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b'HTTP/1.1 200 OK\r\nContent-Length: 14\r\nConnection: close\r\n\r\n[{"node":"\xff"}]')
    await writer.drain()
    writer.close()


def test_another_system_that_answers_nonsense_hides_no_step(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        kept = TraceBuffer()
        kept.add(KeptSpan(ID, "1", "", "POST /pay", 10 * MS, 50 * MS))
        async with await asyncio.start_server(answer_nonsense, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            monkeypatch.setenv(CONSOLE_SYSTEMS_VARIABLE, f"bank=http://127.0.0.1:{port}")
            assert [each.span.name for each in await Traces(Cluster("a", dict, None), kept).find(ID)] == ["POST /pay"]

    asyncio.run(main())


def test_another_system_that_does_not_answer_hides_no_step(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        kept = TraceBuffer()
        kept.add(KeptSpan(ID, "1", "", "POST /pay", 10 * MS, 50 * MS))
        found = await Traces(Cluster("a", dict, None), kept).find(ID)
        assert [(each.node, each.at, each.span.name) for each in found] == [("a", "", "POST /pay")]

    url = f"http://127.0.0.1:{claim_ports(1)[0]}"
    monkeypatch.setenv(CONSOLE_SYSTEMS_VARIABLE, f"bank={url}, {url}/, not a URL,")
    asyncio.run(main())
