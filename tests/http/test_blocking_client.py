"""Code without asyncio asks the same offers, from any number of threads."""

import asyncio
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from examples.library import ADD_BOOKS, GET_BOOK, LEND, LIST_BOOKS, Catalogue, GetBook, LendBook, ListBooks, library
from ropewalk.errors import OutcomeUnknown, Rejected
from ropewalk.http.clients.blocking_client import BlockingClient
from ropewalk.http.problems import Problem
from tests.runtime.served import client_of


def at_a_library(use: Callable[[BlockingClient], None]) -> None:
    async def main() -> None:
        async with client_of(library) as (http, _):
            with BlockingClient(str(http.base_url)) as client:
                await asyncio.to_thread(use, client)
                await asyncio.to_thread(client.close)

    asyncio.run(main())


def test_code_without_asyncio_is_answered() -> None:
    def use(client: BlockingClient) -> None:
        client.ask(ADD_BOOKS, Catalogue(b"isbn,title\n1,Emma\n2,Dracula\n"))
        assert client.ask(LEND, LendBook("1", "ada"), key="loan").reader == "ada"
        assert client.ask(GET_BOOK, GetBook("1"), level=client.seen).reader == "ada"
        assert [book.title for book in client.each(LIST_BOOKS, ListBooks(limit=1))] == ["Emma", "Dracula"]
        with pytest.raises(Problem, match="is lent to ada"):
            client.ask(LEND, LendBook("1", "ben"))

    at_a_library(use)


def test_threads_share_a_client_and_a_closed_one_begins_anew() -> None:
    def use(client: BlockingClient) -> None:
        client.ask(ADD_BOOKS, Catalogue(b"isbn,title\n1,Emma\n"))
        with ThreadPoolExecutor(8) as threads:
            read = threads.map(lambda _: client.ask(GET_BOOK, GetBook("1")).title, range(40))
            assert set(read) == {"Emma"}
        client.close()
        assert client.ask(GET_BOOK, GetBook("1")).title == "Emma"

    at_a_library(use)


@pytest.mark.parametrize("key", ["", "loan-1"])
def test_who_waits_for_an_answer_when_the_client_is_closed_is_told_so(key: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, ThreadPoolExecutor(1) as threads:
        client = BlockingClient(f"http://127.0.0.1:{silent.getsockname()[1]}")
        asked = threads.submit(client.ask, LEND, LendBook("1", "ada"), key=key)
        connection, _ = silent.accept()
        with connection:
            assert connection.recv(1)
            client.close()
            with pytest.raises(OutcomeUnknown, match="was closed"):
                asked.result(timeout=20)


def test_a_url_that_is_none_is_refused_at_the_first_request() -> None:
    with BlockingClient("library") as client, pytest.raises(Rejected, match="Invalid URL"):
        client.ask(GET_BOOK, GetBook("1"))
