"""An interface makes offers of commands and queries, as the library of the examples has them."""

import asyncio
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from itertools import count
from typing import cast

import msgspec
import pytest
from starlette.responses import Response

from examples.library import (
    ADD_BOOKS,
    GET_BOOK,
    LEND,
    LIBRARY,
    LIST_BOOKS,
    RETURN,
    Book,
    Catalogue,
    GetBook,
    LendBook,
    ListBooks,
    ReturnBook,
    library,
)
from ropewalk import Applied, Service, open_engine, open_node
from ropewalk.core.codec import encode_message
from ropewalk.core.refusals import Refused
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.http.application import document_of
from ropewalk.http.clients.client import ServiceClient, connect
from ropewalk.http.endpoints import CallOptions, operation_of, operations_of
from ropewalk.http.problems import Problem
from ropewalk.http.router import EncodedRouter, Router, after_number
from ropewalk.runtime.service.handles import Reply, ServiceHandle
from tests.runtime.served import client_of, problem, with_operations
from tests.support import patient_httpx as httpx

CSV = b"\xef\xbb\xbfisbn,title\r\n3,Ulysses\r\n1,Emma\r\n2,Dracula\r\n"


def with_books(check: Callable[[ServiceClient], Awaitable[None]]) -> None:
    """Run a check on a library with three books, inside a program and at a URL."""

    async def main() -> None:
        async with open_node(library, open_engine("memory:")) as node, connect(node) as client:
            assert await client.ask(ADD_BOOKS, Catalogue(CSV)) == 3
            await check(client)
        async with client_of(library) as (http, _), connect(str(http.base_url)) as client:
            assert await client.ask(ADD_BOOKS, Catalogue(CSV)) == 3
            await check(client)

    asyncio.run(main())


def test_a_command_is_applied_and_a_query_answered() -> None:
    async def check(client: ServiceClient) -> None:
        lent = Book("1", "Emma", "ada")
        assert await client.ask(LEND, LendBook("1", "ada")) == lent
        assert await client.ask(GET_BOOK, GetBook("1"), level=client.seen) == lent
        assert (await client.ask(RETURN, ReturnBook("1"))).reader == ""

    with_books(check)


def test_a_refusal_is_a_problem_with_the_status_of_its_reason() -> None:
    async def check(client: ServiceClient) -> None:
        await client.ask(LEND, LendBook("1", "ada"))
        for asked, status, reason in [
            (LendBook("1", "ben"), 409, "lent"),
            (LendBook("9", "ben"), 404, "unknown_book"),
        ]:
            with pytest.raises(Problem) as refused:
                await client.ask(LEND, asked)
            assert (refused.value.status, refused.value.name) == (status, reason)
        with pytest.raises(Problem) as missing:
            await client.ask(GET_BOOK, GetBook("9"))
        assert missing.value.status == HTTPStatus.NOT_FOUND

    with_books(check)


@pytest.mark.parametrize(
    ("reason", "status", "usual"),
    [("unknown_book", 422, 404), ("exists", 422, 409), ("lent", 409, 409), ("late", 422, 422)],
)
def test_a_refusal_that_is_not_named_is_422_unless_the_interface_asks_for_usual_statuses(
    reason: str, status: int, usual: int
) -> None:
    for interface, expected in ((Router(statuses={"lent": HTTPStatus.CONFLICT}), status), (LIBRARY, usual)):
        with pytest.raises(Problem) as refused:
            interface.accepted(Refused(reason))
        assert refused.value.status == expected


def test_a_query_may_be_answered_with_a_refusal_if_that_is_its_type() -> None:
    shop = Router()
    get_price = shop.query("/prices/{isbn}", "Show a price", GetBook, answer=cast("type[Refused]", int | Refused))
    prices = Service.keyed(
        "prices",
        commands=LendBook,
        value=int,
        apply=lambda _, __: Applied(None),
        queries=GetBook,
        answer=lambda _, __: Refused("not_for_sale"),
        key=lambda about: about.isbn,
        operations=operations_of([get_price]),
    )

    async def main() -> None:
        async with client_of(prices) as (http, _):
            answered = await http.get("/prices/1")
            assert (answered.status_code, answered.json()["reason"]) == (HTTPStatus.OK, "not_for_sale")

    asyncio.run(main())


def test_an_encoded_command_without_its_key_goes_to_the_first_partition() -> None:
    lending = EncodedRouter(encode_message, reply=str, key="shelf")
    lend = lending.command("/lend", "Lend a book", LendBook, answer=str)
    loans = Service.keyed(
        "loans",
        commands=LendBook,
        value=str,
        reply=str,
        apply=lambda _, entry: Applied(entry.command.reader),
        key=lambda lent: lent.isbn,
        partitions=4,
        operations=operations_of([lend]),
    )
    isbn = next(isbn for isbn in map(str, count()) if loans.partition_of(isbn) == 0)

    async def main() -> None:
        async with open_node(loans, open_engine("memory:")) as node, connect(node) as client:
            assert await client.ask(lend, LendBook(isbn, "ada")) == "ada"

    asyncio.run(main())


def test_pages_have_the_rows_of_all_partitions_in_order() -> None:
    assert len({library.partition_of(isbn) for isbn in "123"}) > 1

    async def check(client: ServiceClient) -> None:
        page = await client.ask(LIST_BOOKS, ListBooks(limit=2))
        assert ([book.title for book in page.items], page.next) == (["Emma", "Dracula"], "2")
        page = await client.ask(LIST_BOOKS, ListBooks(after=page.next, limit=2))
        assert ([book.title for book in page.items], page.next) == (["Ulysses"], None)
        assert [book.isbn async for book in client.each(LIST_BOOKS, ListBooks(limit=1))] == ["1", "2", "3"]
        for limit in (0, 1_001):
            with pytest.raises(Problem, match="Use 1 to 1000"):
                await client.ask(LIST_BOOKS, ListBooks(limit=limit))

    with_books(check)


def test_a_key_is_refused_with_another_command() -> None:
    async def check(client: ServiceClient) -> None:
        for _ in range(2):
            assert (await client.ask(LEND, LendBook("1", "ada"), key="loan")).reader == "ada"
        with pytest.raises(Problem) as refused:
            await client.ask(LEND, LendBook("1", "ben"), key="loan")
        assert refused.value.name == "key_reused"

    with_books(check)


def test_content_is_the_whole_body_over_http() -> None:
    async def main() -> None:
        async with client_of(library) as (http, _):
            assert (await http.post("/books", content=CSV)).json() == 3
            for wrong in (b"isbn\n1\n", b"\xff\xfe"):
                assert problem(await http.post("/books", content=wrong))["status"] == 400

    asyncio.run(main())
    paths = document_of(library)["paths"]
    assert isinstance(paths, dict)
    assert list(paths["/books"]["post"]["requestBody"]["content"]) == ["application/octet-stream"]


def test_a_system_can_shape_its_errors_and_its_python_clients_still_know_them() -> None:
    def outcome(error: RopewalkError) -> Response:
        return Response(f"sorry: {error}", 418)

    offer = LIBRARY.endpoint(
        GET_BOOK.path, "Show a book", GetBook, answer=Book, handler=GET_BOOK.give, errors=outcome
    )
    shaped = operation_of(offer)
    others = [
        LIBRARY.command("/lend", "Lend", LendBook, answer=Book, errors=outcome).errors,
        LIBRARY.query("/book", "Show", GetBook, answer=Book, errors=outcome).errors,
        LIBRARY.pages("/books", "List", ListBooks, row=Book, cursor="isbn", errors=outcome).errors,
    ]
    assert others == [outcome] * 3

    async def main() -> httpx.Response:
        async with client_of(with_operations(library, shaped)) as (http, _):
            async with connect(str(http.base_url)) as client:
                with pytest.raises(Problem, match="The library has no book 9"):
                    await client.ask(GET_BOOK, GetBook("9"))
            return await http.get("/books/9")

    answered = asyncio.run(main())
    assert (answered.status_code, answered.text[:6]) == (418, "sorry:")


def test_an_empty_cursor_is_the_first_page() -> None:
    class Numbered(msgspec.Struct):
        after: int = 7

    async def give(_: object, asked: Numbered, __: object) -> int:
        return asked.after

    async def give_paged(_: object, asked: ListBooks, __: object) -> int:
        return after_number(asked, first=7)

    numbered = LIBRARY.endpoint("/numbered", "List", Numbered, answer=int, handler=give)
    paged = LIBRARY.endpoint("/paged", "List", ListBooks, answer=int, handler=give_paged)

    async def main() -> None:
        async with client_of(with_operations(library, *operations_of([numbered, paged]))) as (http, _):
            for path in ("/numbered", "/paged"):
                assert (await http.get(f"{path}?after=")).json() == 7
                assert (await http.get(f"{path}?after=x")).status_code == 400

    asyncio.run(main())


def test_an_endpoint_has_the_types_of_its_handler_and_the_defaults_of_its_router() -> None:
    async def count(_: ServiceHandle, __: GetBook, ___: CallOptions) -> int:
        return 1

    router = Router(write_terms=(), body_bytes_max=10)
    usual = router.endpoint("/count", "Count", handler=count, method="POST")
    larger = router.endpoint("/more", "Count", handler=count, method="POST", body_bytes_max=20)
    assert (usual.body, usual.answer, usual.terms, usual.body_bytes_max) == (GetBook, int, (), 10)
    assert larger.body_bytes_max == 20
    assert router.endpoints == [usual, larger]


def test_a_handler_that_returns_a_token_must_be_given_the_type_of_its_response() -> None:
    async def count(_: ServiceHandle, __: GetBook, ___: CallOptions) -> int | Reply:
        return 1

    with pytest.raises(Rejected, match="Pass `answer`"):
        Router().endpoint("/count", "Count", handler=count)
