"""A knowledge base for many tenants, with an assistant that answers from their articles. Its models are mocks.

A search joins the best articles by words and by meaning. Replace `embed`, `SIZE` and `call_model` by your provider's.
"""

import re
import zlib
from collections import defaultdict
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta

from ropewalk import App, Flow

app = App("knowledge")

SIZE = 256
CANDIDATES = 20
SOURCES = 3


async def embed(text: str) -> list[float]:
    """Stand in for an embedding model. Texts are similar if they share groups of three letters."""
    vector, padded = [0.0] * SIZE, f"  {text.lower()} "
    for at in range(len(padded) - 2):
        vector[zlib.crc32(padded[at : at + 3].encode()) % SIZE] += 1
    return vector


async def call_model(question: str, texts: list[str]) -> AsyncIterator[str]:  # noqa: ARG001
    """Stand in for a language model. It quotes the best text."""
    for word in re.findall(r"\s*\S+", texts[0] if texts else "No article answers this."):
        yield word


@dataclass
class Article:
    tenant: str
    id: str
    title: str
    body: str
    embedding: list[float] | None = None

    @property
    def text(self) -> str:
        return f"{self.title}\n{self.body}"


@dataclass
class Source:
    """An article as callers get it, without its embedding."""

    id: str
    title: str
    body: str


articles = app.table(Article, key=("tenant", "id"))
by_word = articles.index("tenant", words={"title": 3, "body": 1})
by_meaning = articles.index("tenant", vector="embedding", size=SIZE)


@app.command(owner={"tenant": "tenant"})
def save(tenant: str, id: str, title: str, body: Annotated[str, Meta(max_length=8_000)]) -> None:
    """Store an article. Its words can be found at once, and its meaning when the job has run."""
    articles.put(Article(tenant, id, title, body))
    embed_article.enqueue(tenant, id)


@app.command(owner={"tenant": "tenant"})
def remove(tenant: str, id: str) -> None:
    del articles[tenant, id]


@app.job(per="tenant", total_at_once=10, needs="operate")
async def embed_article(tenant: str, id: str) -> None:
    """Call the model. Tenants take turns, so one's large import doesn't delay the others."""
    text = await text_to_embed.call(tenant, id)
    if text is not None:
        await set_embedding.call(tenant, id, text, await embed(text))


@app.query(needs="work")
def text_to_embed(tenant: str, id: str) -> str | None:
    article = articles.get((tenant, id))
    return article.text if article and article.embedding is None else None


@app.command(needs="work")
def set_embedding(tenant: str, id: str, text: str, embedding: list[float]) -> None:
    """Store an embedding, unless the article was edited or removed while the model ran."""
    article = articles.get((tenant, id))
    if article and article.text == text:
        article.embedding = embedding


@app.query(owner={"tenant": "tenant"})
def search(tenant: str, text: str, vector: list[float] | None = None) -> list[Source]:
    """Join both searches by their ranks, since their scores have different scales."""
    rankings = [by_word.find(tenant).ranked(text, limit=CANDIDATES)]
    if vector is not None:
        rankings.append(by_meaning.find(tenant).nearest(vector, limit=CANDIDATES))
    scores = defaultdict[str, float](float)
    for hits in rankings:
        for rank, hit in enumerate(hits, 1):
            # Reciprocal rank fusion, with its usual constant.
            scores[hit.row.id] += 1 / (60 + rank)
    best = [articles[tenant, id_] for id_ in sorted(scores, key=lambda id_: -scores[id_])[:SOURCES]]
    return [Source(each.id, each.title, each.body) for each in best]


async def find_sources(tenant: str, question: str) -> list[Source]:
    """Embed and search in one step, so that the run's journal doesn't keep the vector."""
    return await search.call(tenant, question, await embed(question))


async def write_answer(question: str, sources: list[Source]) -> AsyncIterator[str]:
    async for token in call_model(question, [each.body for each in sources]):
        yield token


@app.workflow(owner={"tenant": "tenant"})
async def ask(flow: Flow, tenant: str, question: Annotated[str, Meta(max_length=250)]) -> list[str]:
    """Stream an answer, and return the ids of its sources."""
    sources = await flow.do(find_sources, tenant, question)
    await flow.do(write_answer, question, sources)
    return [each.id for each in sources]
