"""A knowledge base with ranked search by words and by vector, and its articles. Half belong to one tenant."""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from itertools import accumulate

import numpy as np
from numpy.typing import NDArray

from benchmarks.search.desk import LARGEST_TENANT, VOCABULARY
from ropewalk import App

app = App("articles")

SIZE = 384
_TOPICS = 500


@dataclass
class Article:
    tenant: str
    id: int
    title: str
    body: str
    embedding: list[float] | None


@dataclass
class Visit:
    id: int


articles, visits = app.table(Article, key=("tenant", "id")), app.table(Visit)
by_word = articles.index("tenant", words={"title": 3, "body": 1})
by_title = articles.index("tenant", words={"title": 1})
by_meaning = articles.index("tenant", vector="embedding", size=SIZE)


@app.command
def save(article: Article) -> None:
    articles.put(article)


@app.command
def visit(id: int) -> None:
    visits.put(Visit(id))


@app.query
def search(tenant: str, text: str) -> list[int]:
    return [hit.row.id for hit in by_word.find(tenant).ranked(text)]


@app.query
def suggest(tenant: str, text: str) -> list[int]:
    return [hit.row.id for hit in by_title.find(tenant).ranked(text, prefix=True)]


@app.query
def similar(tenant: str, vector: list[float]) -> list[int]:
    return [hit.row.id for hit in by_meaning.find(tenant).nearest(vector)]


def generated(ids: range) -> Iterator[Article]:
    """Yield the same articles each time. A title has five words, and a body 40 to 160."""
    rng, weights = random.Random(ids.start), list(accumulate(1 / rank for rank in range(1, len(VOCABULARY) + 1)))
    for id_ in ids:
        title, body = (" ".join(rng.choices(VOCABULARY, cum_weights=weights, k=k)) for k in (5, rng.randint(40, 160)))
        yield Article(LARGEST_TENANT if id_ % 2 else f"tenant{id_ % 100}", id_, title, body, embedding(id_))


def embedding(seed: int) -> list[float]:
    """Return a vector of length 1 near one of some topics, with the precision of a model's."""
    rng = np.random.default_rng([1, seed])
    vector = _topics()[rng.integers(_TOPICS)] + rng.normal(size=SIZE)
    numbers: list[float] = (vector / np.linalg.norm(vector)).astype(np.float32).tolist()
    return numbers


@cache
def _topics() -> NDArray[np.float64]:
    return np.random.default_rng(0).normal(size=(_TOPICS, SIZE))
