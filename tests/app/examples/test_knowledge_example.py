"""The example knowledge base, beyond the stories of its guide."""

import asyncio

import pytest

from examples import knowledge
from examples.knowledge import app, articles, ask, remove, save, search
from ropewalk.core.callers import Caller
from ropewalk.errors import Rejected


def test_an_embedding_of_an_outdated_text_is_not_stored(monkeypatch):
    embed, texts = knowledge.embed, []

    async def overtaken(text):
        texts.append(text)
        if text == "Edited\nold":
            await save.call("north", "edited", "Edited", "new")
        if text == "Removed\nold":
            await remove.call("north", "removed")
        return await embed(text)

    monkeypatch.setattr(knowledge, "embed", overtaken)
    with app.test() as test:
        save.call_sync("north", "edited", "Edited", "old")
        save.call_sync("north", "removed", "Removed", "old")
        [article] = test.rows(articles)
    assert sorted(texts) == ["Edited\nnew", "Edited\nold", "Removed\nold"]
    assert article.embedding == asyncio.run(embed("Edited\nnew"))


def test_words_find_an_article_while_the_model_is_down():
    with app.test(work=False):
        save.call_sync("north", "refunds", "Refunds", "We pay within a week.")
        vector = asyncio.run(knowledge.embed("week"))
        assert [each.id for each in search.call_sync("north", "week", vector)] == ["refunds"]


def test_an_answer_has_only_the_sources_of_the_callers_tenant():
    as_north = ask.using(caller=Caller("ada", roles=("client",), only={"tenant": "north"}))
    with app.test():
        save.call_sync("south", "refunds", "Refunds", "We never pay.")
        assert as_north.call_sync("north", "refunds") == []
        save.call_sync("north", "parcels", "Parcels", "They take two days.")
        assert as_north.call_sync("north", "") == ["parcels"]
        with pytest.raises(Rejected):
            as_north.call_sync("south", "refunds")
