"""A shop of books whose prices change: a service with edge nodes, for tests."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import msgspec

from ropewalk import Applied, Entry, Service, open_engine, open_node
from ropewalk.core.effects import Publish
from ropewalk.http.endpoints import operations_of
from ropewalk.http.router import Router
from ropewalk.http.server import serving
from ropewalk.replication.caches.changes import Cached
from ropewalk.replication.caches.service import with_edges
from ropewalk.runtime.service.extensions import SERVERS
from ropewalk.storage.ports.engine import Engine
from tests.support import patient_httpx as httpx


class Book(msgspec.Struct, frozen=True, tag=True):
    """A book and its price."""

    isbn: str
    price: int


class SetPrice(msgspec.Struct, frozen=True, tag=True):
    """Say what a book costs."""

    isbn: str
    price: int


class GetBook(msgspec.Struct, frozen=True, tag=True):
    """One book."""

    isbn: str


class ListBooks(msgspec.Struct, frozen=True, tag=True):
    """All books."""


def apply(books: Mapping[str, Book], entry: Entry[SetPrice]) -> Applied[Book]:
    book = Book(entry.command.isbn, entry.command.price)
    return Applied(book, writes={book.isbn: book}, effects=[Publish("priced", book.isbn, None)])


def answer(books: Mapping[str, Book], query: GetBook | ListBooks) -> object:
    return books.get(query.isbn) if isinstance(query, GetBook) else sorted(books.values(), key=lambda book: book.isbn)


BOOKS = Router()
SET_PRICE = BOOKS.command("/books/{isbn}", "Say what a book costs", SetPrice, answer=Book)
GET_BOOK = BOOKS.query("/books/{isbn}", "Show a book", GetBook, answer=Book)
LIST_BOOKS = BOOKS.query("/books", "List the books", ListBooks, answer=list[Book])
CACHED = Cached({"/books": "", "/books/{isbn}": "{isbn}"})


def books(partitions: int = 1) -> Service:
    return Service.keyed(
        "books",
        commands=SetPrice,
        value=Book,
        reply=Book,
        apply=apply,
        queries=GetBook | ListBooks,
        answer=answer,
        join=lambda _, answers: sorted((book for each in answers for book in each), key=lambda book: book["isbn"]),
        key=lambda about: getattr(about, "isbn", None),
        partitions=partitions,
        operations=operations_of([SET_PRICE, GET_BOOK, LIST_BOOKS]),
    )


class Shop:
    """A running node, and a client that knows its URL."""

    def __init__(self, url: str, http: httpx.AsyncClient) -> None:
        self.url = url
        self.http = http

    async def price(self, isbn: str, price: int, *, at: str = "", key: str = "") -> httpx.Response:
        """Say what a book costs, at the node or at another URL."""
        headers = {"Idempotency-Key": f'"{key}"'} if key else {}
        return await self.http.post(f"{at or self.url}/books/{isbn}", json={"price": price}, headers=headers)


@asynccontextmanager
async def open_shop(
    service: Service | None = None, *, port: int = 0, cached: Cached = CACHED, engine: Engine | None = None
) -> AsyncIterator[Shop]:
    """Run a node with books until the block ends."""
    served = with_edges(service or books(), cached)
    async with (
        open_node(served, engine or open_engine("memory:")) as node,
        serving(node, port=port) as url,
        SERVERS.of(served)["gossip"](node),
        httpx.AsyncClient(timeout=30.0) as http,
    ):
        yield Shop(url, http)
