"""`ranked` and `nearest` find what a plain computation over the visible rows finds."""

import asyncio
import random
import zlib
from contextlib import AsyncExitStack, aclosing, suppress
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta
from itertools import count
from math import fsum, hypot, inf, log, nan
from pathlib import Path
from types import SimpleNamespace

import msgspec
import numpy as np
import pytest
from pydantic import BaseModel

from ropewalk import App, Flow, Hit, Refuse
from ropewalk.app import Migration
from ropewalk.app.database.rows.indexes.ranked_entries import Vectors
from ropewalk.app.database.transactions import ranking, references, search
from ropewalk.app.database.transactions.deletions import deletions_of
from ropewalk.app.database.transactions.transaction import CURRENT
from ropewalk.app.errors import AppUsageError
from ropewalk.app.node.background import index_scans
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.tasks import background_tasks
from ropewalk.http.application import Edge
from ropewalk.http.server import serving_application
from ropewalk.runtime.cluster import Placement
from ropewalk.runtime.node.node import open_nodes
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.database.transactions.test_values import shop
from tests.app.state_machine.spanning_commands.test_queries import LAYOUTS, running
from tests.runtime.replicas.test_replicas import passed
from tests.support import patient_httpx as httpx
from tests.support.splitting import split
from tests.support.waiting import until

TENANTS, SIZE = ["a", "ab", "b", "c"], 6
WORDS = ["the", "refund", "refunded", "return", "parcel", "late", "zebra"]
FREQUENCIES = [30, 10, 5, 5, 8, 3, 0.5]
MANY_WORDS = " ".join(f"word{each}" for each in range(15_000))
WRITTEN = datetime(2027, 1, 1, tzinfo=UTC)


@dataclass
class Folder:
    tenant: str
    id: int


@dataclass
class Article:
    tenant: str
    id: int
    title: str | None = None
    body: str = ""
    embedding: list[float] | None = None
    tags: list[str] = field(default_factory=list)
    is_draft: bool = False
    folder: int | None = None
    until: datetime | None = None


def library(*, has_indexes=True):
    app = App("library")
    folders = app.table(Folder, key=("tenant", "id"))
    articles = app.table(
        Article,
        key=("tenant", "id"),
        expires="until",
        references={("tenant", "folder"): folders},
        on_delete={("tenant", "folder"): "cascade"},
    )
    if has_indexes:
        by_word = articles.index("tenant", words={"title": 3, "body": 1, "tags": 2})
        by_meaning = articles.index("tenant", vector="embedding", size=SIZE)
        published_words = articles.index(words={"body": 1}, where=lambda row: not row.is_draft)
        published_vectors = articles.index(vector="embedding", size=SIZE, where=lambda row: not row.is_draft)

    @app.command
    def change(seed: str, rows: int = 8) -> None:
        change_rows(code, random.Random(seed), rows)

    @app.command
    def change_and_compare(seed: str) -> int:
        change_rows(code, random.Random(seed), 8)
        return compared(code, random.Random(seed))

    @app.query
    def compare(seed: str, later_s: int = 0) -> int:
        CURRENT.get().time_ns += later_s * 10**9
        return compared(code, random.Random(seed))

    @app.query
    def best(tenant: str, text: str, vector: list[float]) -> list[Hit[Article]]:
        return by_word.find(tenant).ranked(text) + by_meaning.find(tenant).nearest(vector)

    code = SimpleNamespace(**locals())
    return code


def change_rows(code, rng, rows):
    def words(most):
        return rng.choices(WORDS, FREQUENCIES, k=rng.randrange(most))

    for _ in range(rows):
        key, kind = (rng.choice(TENANTS), rng.randrange(40)), rng.random()
        if kind < 0.7 or key not in code.articles:
            folder = code.folders.put(Folder(key[0], rng.randrange(3))).id if rng.random() < 0.4 else None
            until = code.app.now() + timedelta(seconds=rng.uniform(0.1, 9)) if rng.random() < 0.2 else None
            texts = " ".join(words(3)).upper() or None, ", ".join(words(7))
            vector = vector_of(rng) if rng.random() < 0.9 else None
            code.articles.put(Article(*key, *texts, vector, words(2), rng.random() < 0.2, folder, until))
        elif kind < 0.8:
            code.articles[key].body += " late"
        elif kind < 0.9:
            (code.articles[key].embedding or [0])[0] = rng.uniform(1, 2)
        elif kind < 0.95 or not (folder := code.folders.find(key[0]).first()):
            del code.articles[key]
        else:
            del code.folders[folder.tenant, folder.id]


def vector_of(rng):
    """Return a vector that is equal to others, or differs from them by less than its bytes show, or is any."""
    base = random.Random(rng.randrange(4))
    noise, scale = rng.choice([0, 0.002, 2]), rng.choice([1, 1, 1e-200, 1e200])
    return [scale * (base.gauss() + noise * rng.gauss()) for _ in range(SIZE)]


def compared(code, rng):
    """Check two searches against plain computations, and return the number of their hits."""
    if tenant := rng.choice([*TENANTS, None]):
        rows, weights = list(code.articles.find(tenant)), {"title": 3, "body": 1, "tags": 2}
        by_word, by_meaning = code.by_word.find(tenant), code.by_meaning.find(tenant)
    else:
        rows, weights = [each for each in code.articles if not each.is_draft], {"body": 1}
        by_word, by_meaning = code.published_words.find(), code.published_vectors.find()
    options = {"limit": rng.choice([1, 3, 10, 1_000]), "where": rng.choice([None, lambda row: row.id % 3])}
    words, prefix, vector = rng.choices([*WORDS, "absent"], k=rng.randrange(4)), rng.random() < 0.4, vector_of(rng)
    if words and prefix:
        words[-1] = words[-1][: rng.choice([1, 2, 6])]

    by_words = by_word.ranked("; ".join(words), prefix=prefix, **options)
    check(by_words, rows, bm25(rows, weights, words, prefix=prefix), **options)
    by_vector = by_meaning.nearest(vector, **options)
    check(by_vector, rows, [each.embedding and cosine(each.embedding, vector) for each in rows], **options)
    return len(by_words) + len(by_vector)


def bm25(rows, weights, words, *, prefix):
    """Return the score of each row, or None if it has none of the words."""

    def words_of(value):
        return value if isinstance(value, list) else (value or "").lower().replace(",", "").split()

    texts = [[word for name in weights for word in words_of(getattr(row, name)) * weights[name]] for row in rows]
    parts = [[] for _ in rows]
    for term, is_prefix in {(word, prefix and at == len(words)) for at, word in enumerate(words, 1)}:
        counts = [sum(each.startswith(term) if is_prefix else each == term for each in text) for text in texts]
        having = sum(map(bool, counts))
        for part, text, times in zip(parts, texts, counts, strict=True):
            if times:
                rarity, mean = log(1 + (len(rows) - having + 0.5) / (having + 0.5)), sum(map(len, texts)) / len(rows)
                part.append(rarity * 2.2 * times / (times + 1.2 * (0.25 + 0.75 * len(text) / mean)))
    return [fsum(each) if each else None for each in parts]


def cosine(one, other):
    return fsum(x / hypot(*one) * (y / hypot(*other)) for x, y in zip(one, other, strict=True))


def check(hits, rows, scores, limit, where):
    """Compare hits with the rows' scores, whose last digits may differ."""
    right = {
        (row.tenant, row.id): score
        for row, score in zip(rows, scores, strict=True)
        if score is not None and (where is None or where(row))
    }
    keys, found = [(each.row.tenant, each.row.id) for each in hits], [each.score for each in hits]
    assert found == pytest.approx(sorted(right.values(), reverse=True)[:limit], abs=1e-12)
    assert found == pytest.approx([right[each] for each in keys], abs=1e-12)
    order = [(-score, key) for score, key in zip(found, keys, strict=True)]
    assert order == sorted(set(order))
    assert all(each.row in rows for each in hits)


@pytest.fixture
def small_steps(monkeypatch):
    """Give these few rows the pages, blocks, builds and cascades of many."""
    monkeypatch.setattr(ranking, "_BLOCK_ROWS", 7)
    monkeypatch.setattr(search, "_PAGE_ROWS", 5)
    monkeypatch.setattr(references, "CASCADE_BYTES", 1)
    monkeypatch.setattr(migrations, "INDEX_BUILD_ROWS", 3)


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize(("seed", "partitions"), [(0, 1), (1, 3)])
def test_searches_see_own_changes_and_no_row_that_has_expired_or_is_being_deleted(seed, partitions):
    code, hits = library(), 0

    @code.app.command
    def erase_and_compare(seed: str) -> bool:
        for folder in code.folders.find("a"):
            del code.folders[folder.tenant, folder.id]
        for at in range(10):
            compared(code, random.Random(f"{seed} {at}"))
        return bool(deletions_of(CURRENT.get()).pending)

    with code.app.test(partitions=partitions) as test:
        code.change.call_sync(f"{seed}", 150)
        assert erase_and_compare.call_sync(f"{seed}")
        for step in range(10):
            hits += code.change_and_compare.call_sync(f"{seed} {step}")
            # A later time of the query is a late timer.
            hits += sum(code.compare.call_sync(f"{seed} {step} {at}", later_s=at) for at in range(6))
            test.advance(seconds=0.5)
    assert hits > 500


async def write(code, seed):
    for step in count():
        with suppress(NotAccepted, OutcomeUnknown):
            await code.change.call(f"{seed} {step}", 2)
        await passed(0.005)


async def read(code, seed, times):
    hits = [await code.compare.using(deadline_s=120).call(f"{seed} {at}") for at in range(times)]
    assert sum(hits) > times


@pytest.mark.usefixtures("small_steps")
@pytest.mark.parametrize("seed", range(2))
def test_searches_are_right_during_writes_expiry_a_background_build_and_a_split(seed, monkeypatch):
    # In virtual time, the whole build would end during any pause of the start.
    monkeypatch.setattr(index_scans, "_wait_while", lambda *_: asyncio.sleep(0))
    before, code, engine = library(has_indexes=False), library(), MemoryEngine()

    async def main():
        options = {"clock_ns": virtual_loop().now_ns, "partitions": 2}
        async with before.app.open(engine, **options):
            await before.change.call(f"{seed}", 150)
        async with code.app.open(engine, **options) as node, background_tasks(write(code, seed)):
            schemas = (each.partition.machine.schema for each in node.local_replicas)
            assert any(each.tables["Article"].backfill for each in schemas)
            await read(code, f"{seed} built", 8)
            async with asyncio.TaskGroup() as tasks:
                splitting, rounds = tasks.create_task(split(node, partitions=4)), count()
                while not splitting.done():
                    await read(code, f"{seed} {next(rounds)}", 6)
                    await passed(0.05)
            await read(code, f"{seed} split", 8)

    run_virtual(main())


@pytest.mark.usefixtures("small_steps")
def test_searches_are_right_during_writes_and_a_failover():
    code, shared = library(), SharedMemory()
    service = msgspec.structs.replace(code.app.service(), partitions=4)

    async def start(stack):
        options = {"placement": Placement(replicas=2), "clock_ns": virtual_loop().now_ns, "check": False}
        return (await stack.enter_async_context(open_nodes([service], shared.engine(), **options)))[service.name]

    async def main():
        async with AsyncExitStack() as staying, AsyncExitStack() as leaving:
            nodes = [await start(each) for each in (leaving, staying, staying)]
            await until(lambda: all(0 < len(each.local_replicas) < 4 for each in nodes), every_s=1)
            with code.app.using_backend(EmbeddedBackend(nodes[-1])):
                for step in range(10):
                    await code.change.call(f"fill {step}", 15)
                assert await code.change_and_compare.call("spanning")
                async with background_tasks(write(code, "cluster")):
                    await read(code, "before", 6)
                    assert any(each.leads for each in nodes[0].local_replicas)
                    await asyncio.gather(read(code, "during", 6), leaving.aclose())
                    await read(code, "after", 6)

    run_virtual(main())


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_live_search_follows_the_rows_that_change_its_hits_or_scores(layout):
    code = library()

    @code.app.command
    def put(article: Article) -> None:
        code.articles.put(article)

    async def main():
        axis = [1.0] + [0.0] * (SIZE - 1)
        async with running(code.app, layout), aclosing(code.best.watch("a", "late", axis)) as results:
            seen = [await anext(results)]
            for each in Article("a", 1, "Late"), Article("a", 2, "Early"), Article("a", 3, embedding=axis):
                await put.call(each)
                seen.append(await anext(results))
            return [[(hit.row.id, round(hit.score, 2)) for hit in hits] for hits in seen]

    assert run_virtual(main()) == [[], [(1, 0.45)], [(1, 1.09)], [(1, 1.39), (3, 1.0)]]


def notes(size=3, **options):
    code = shop(make_dataclass("Note", [("id", int), ("text", str), ("vector", list[float] | None, None)]), **options)
    code.Note = code.table.definition.row_type
    code.by_word, code.by_meaning = code.table.index(words={"text": 1}), code.table.index(vector="vector", size=size)
    code.ranked = lambda *given, **more: code.ask(lambda: ids(code.by_word.find().ranked(*given, **more)))
    code.nearest = lambda *given, **more: code.ask(lambda: ids(code.by_meaning.find().nearest(*given, **more)))
    return code


def ids(hits):
    return [each.row.id for each in hits]


@pytest.mark.usefixtures("small_steps")
def test_ties_are_in_key_order():
    code = notes()
    with code.app.test() as test:
        test.put(code.table, *(code.Note(id_, "ba" if id_ % 2 else "bb", [id_ + 1.0, 0, 0]) for id_ in range(30)))
        assert code.ranked("bb ba", limit=9) == code.ranked("b", prefix=True, limit=9) == [*range(9)]
        assert code.nearest(np.array([1, 1, 0], np.float32), limit=9) == [*range(9)]


def test_words_are_whole_in_each_script_and_matching_still_finds_beginnings():
    code = notes()
    with code.app.test() as test:
        texts = "Łódź refunds", "東京都の猫が好き", "京都 iPhone", "?"
        test.put(code.table, *(code.Note(*each) for each in enumerate(texts)))
        assert [code.ranked(each) for each in ("LODZ", "refund", "東京", "猫", "", "🙂")] == [
            [0],
            [],
            [1],
            [1],
            [],
            [],
        ]
        assert [code.ranked(each, prefix=True) for each in ("refund", "東京 iph", "iph 東京")] == [[0], [2, 1], [1]]
        assert code.ask(lambda: [each.id for each in code.table.all().matching(code.by_word, "lo ref")]) == [0]


@pytest.mark.parametrize("size", [1, 2, 384, 4_096])
def test_no_cosine_exceeds_its_bound(size):
    rng, vectors = np.random.default_rng(size), Vectors("vector", size)
    # Half a code is the worst rounding, and one large number leaves the others few codes.
    halves = np.concatenate([[127], np.full(size - 1, 0.499)])
    spiked = rng.normal(size=size) + 40 * np.eye(1, size)[0]
    stored = [halves, -halves, spiked, np.ones(size), *rng.normal(size=(20, size))]
    entries = [vectors.entries(SimpleNamespace(vector=each), b"", b"")[0] for each in stored]
    suffixes = np.frombuffer(b"".join(entries), vectors.suffix)
    for wanted in *stored, np.arange(size) + 1e-9, *rng.normal(size=(5, size)):
        unit = vectors.unit(wanted)
        exact = np.array([(vectors.unit(each) * unit).sum() for each in stored])
        slack = vectors.cosine_bounds(suffixes, unit.astype(np.float32)) - exact
        assert slack.min() >= 0
        assert slack[4:].max() < 0.03


def test_a_search_reads_few_rows_and_gives_way_between_pages():
    code, rng, checkpoints = notes(size=64), np.random.default_rng(0), count()

    def work(search):
        transaction = CURRENT.get()
        transaction.pacer = SimpleNamespace(checkpoint=checkpoints.__next__)
        before = next(checkpoints)
        assert len(search()) == 10
        assert transaction.pacer.is_considerate
        return sum(map(len, transaction.used_rows.values())), next(checkpoints) - before

    with code.app.test() as test:
        for start in range(0, 1_200, 600):
            rows = (
                code.Note(id_, "common", rng.normal(size=64).round(2).tolist()) for id_ in range(start, start + 600)
            )
            test.put(code.table, *rows)
        for each in lambda: code.by_word.find().ranked("common"), lambda: code.by_meaning.find().nearest([1] * 64):
            rows, pauses = code.ask(lambda: work(each))  # noqa: B023
            assert rows < 25
            assert pauses > 1_200 / 256


@pytest.mark.parametrize("layout", ["workers", "cluster"])
def test_a_command_locks_few_rows_of_other_partitions(layout):
    code, used = library(), []

    @code.app.command
    def fill(tenant: str) -> None:
        for id_ in range(200):
            code.articles.add(Article(tenant, id_, body="late" + " x" * id_))

    @code.app.command
    def two_best() -> list[list[int]]:
        hits = [code.by_word.find(each).ranked("late", limit=2, where=lambda row: row.id > 9) for each in TENANTS]
        used.append(sum(map(len, CURRENT.get().used_rows.values())))
        return [*map(ids, hits)]

    async def main():
        async with running(code.app, layout):
            for tenant in TENANTS:
                await fill.call(tenant)
            return await two_best.call()

    assert run_virtual(main()) == [[10, 11]] * len(TENANTS)
    assert len(used) > 1
    assert max(used) < 100


def test_hits_of_models_and_of_tuples_reach_a_caller_and_a_replayed_workflow():
    class Model(BaseModel):
        id: int
        vector: tuple[float, ...]

    app = App("models")
    models = app.table(Model)
    by_meaning = models.index(vector="vector", size=2)

    @app.query
    def similar() -> list[Hit[Model]]:
        return by_meaning.find().nearest((0, 2))

    @app.workflow
    async def recalled(flow: Flow) -> list[Hit[Model]]:
        hits = await flow.do(similar)
        await flow.sleep(60)
        return hits

    with app.test() as test:
        test.put(models, Model(id=1, vector=(3, 4)))
        run = recalled.start_sync()
        test.restart()
        assert similar.call_sync() == run.result_sync() == [Hit(Model(id=1, vector=(3, 4)), pytest.approx(0.8))]


@pytest.mark.parametrize(
    ("vector", "reason"),
    [
        ([1.0, 2.0], "2 numbers instead of 3"),
        ([], "0 numbers instead of 3"),
        ([0.0, 0.0, 0.0], "only zeros"),
        ([1.0, nan, 0.0], "NaN or infinity|finite"),
        ([1.0, inf, 0.0], "NaN or infinity|finite"),
        ([[1.0, 2.0, 3.0]], "flat list|invalid"),
    ],
)
def test_an_invalid_vector_is_refused_in_a_row_and_in_a_search(vector, reason):
    code = notes()
    with code.app.test() as test:
        for call in lambda: code.do(lambda: code.table.add(code.Note(1, "", vector))), lambda: code.nearest(vector):
            with pytest.raises(Refuse, match=reason) as refusal:
                call()
            assert refusal.value.status == 422
        assert test.rows(code.table) == []


def test_input_past_a_limit_is_refused_and_the_largest_row_can_be_edited():
    code = notes(size=4_096)

    def put(words):
        code.table.put(code.Note(10**9, " ".join(f"word{each}" for each in range(words)), [1 / 3] * 4_096))

    with code.app.test():
        code.do(lambda: put(6_000))
        code.do(lambda: put(6_001))
        assert code.ranked("word6000") == code.nearest([1] * 4_096) == [10**9]
        for call, reason, status in [
            (lambda: code.do(lambda: put(15_000)), "15000 distinct words", 413),
            (lambda: code.ranked("x", limit=0), "from 1 to 1000", 422),
            (lambda: code.nearest([1] * 4_096, limit=1_001), "from 1 to 1000", 422),
            (lambda: code.nearest(None), "flat list", 422),
            (lambda: code.ranked(" ".join(map(str, range(257)))), "at most 256 words", 413),
            (lambda: code.ranked("x " * 2_049), "at most 4096 characters", 413),
        ]:
            with pytest.raises(Refuse, match=reason) as refusal:
                call()
            assert refusal.value.status == status


def test_a_row_is_refused_with_the_code_of_a_search_and_without_a_line_of_source():
    code = notes()
    with code.app.test():
        for row, expected in [
            (code.Note(1, "", [1.0]), "invalid_vector: A Note would have a vector of 1 numbers instead of 3.$"),
            (code.Note(1, MANY_WORDS), "too_large: A Note would have 15000 distinct words [^(]*$"),
        ]:
            with pytest.raises(Refuse, match=expected):
                code.do(lambda: code.table.add(row))  # noqa: B023


@pytest.mark.parametrize(("partitions", "migrates"), [(1, False), (1, True), (3, False)])
def test_an_old_row_holds_back_only_the_index_that_it_does_not_fit_and_can_be_changed(partitions, migrates):
    def shout(title: str):
        return {"title": title.upper()}

    shouted = Migration(1, "Article", convert=shout, changes=["title"])
    before, code = (shop(Article, {"migrations": each}, key=("tenant", "id")) for each in ([], [shouted] * migrates))
    _, by_draft = (each.table.index("is_draft") for each in (before, code))
    by_title, by_body = (code.table.index("tenant", words={name: 1}) for name in ("title", "body"))
    by_meaning = code.table.index("tenant", vector="embedding", size=2)

    def searched(search):
        try:
            return ids(code.ask(search))
        except NotAccepted as error:
            return str(error)

    def searches():
        test.advance(minutes=1)
        return [
            searched(lambda: by_title.find("secret").ranked("late")),
            searched(lambda: by_body.find("secret").ranked("late")),
            searched(lambda: by_meaning.find("secret").nearest([1, 0])),
        ]

    def change(id_, **fields):
        code.do(lambda: vars(code.table["secret", id_]).update(fields))

    with before.app.test(partitions=partitions) as test:
        rows = [("late", [1, 0]), ("late", [1] * 77), (MANY_WORDS, [0, 1]), ("late", [0, 0]), ("late", [1] * 77)]
        test.put(before.table, *(Article("secret", at, "late", *each) for at, each in enumerate(rows)))
        test.restart(code.app)
        titles, bodies, vectors = searches()
        assert titles == [0, 1, 2, 3, 4]
        assert "about 6,000 distinct words" in bodies
        assert "`embedding` must have 2 finite numbers" in vectors
        assert not any(each in bodies + vectors for each in ("secret", "77", "15000"))
        assert "the row 'secret', 1 doesn't fit the index by_tenant_near_embedding" in "".join(
            warning for each in test._machines for warning in each.warnings
        )

        with pytest.raises(Refuse, match="invalid_vector"):
            change(1, embedding=[1.0])
        change(1, embedding=[1.0, 1.0], title="early", is_draft=True)
        code.do(lambda: code.table.put(Article("secret", 3, "early")))
        code.do(lambda: code.table.__delitem__(("secret", 4)))
        assert searches() == [[0, 2], bodies, [0, 1, 2]]
        change(2, body="late")
        assert searches() == [[0, 2], [0, 1, 2], [0, 1, 2]]
        assert code.ask(lambda: [each.id for each in by_draft.find(True)]) == [1]
        assert not any(each.warnings for each in test._machines)


def test_a_search_gives_way_while_its_hits_are_encoded():
    code, checkpoints = library(), []

    @code.app.query
    def many() -> list[Hit[Article]]:
        hits = code.by_word.find("a").ranked("late", limit=100)
        CURRENT.get().pacer = SimpleNamespace(checkpoint=lambda: checkpoints.append(1), is_considerate=True)
        return hits

    with code.app.test() as test:
        rows = [Article("a", id_, "late", embedding=[0.5] * SIZE) for id_ in range(83)]
        test.put(code.articles, *rows)
        assert [each.row for each in many.call_sync()] == rows
    assert len(checkpoints) > 10


def test_a_purge_leaves_no_word_or_vector_of_a_deleted_or_changed_row(tmp_path):
    code, word = notes(size=32), "rosamarker7f3a"
    # With 127 as the largest, whole numbers are their own codes.
    vector = [127.0, *map(float, range(97, 66, -1))]
    traces = word.encode(), word.upper().encode(), bytes(map(int, vector)), b"97.0,96.0,95.0"

    def stored():
        files = [each.read_bytes() for each in tmp_path.rglob("*") if each.is_file()]
        return [any(trace in each for each in files) for trace in traces]

    @code.app.command
    def write(id: int) -> None:
        code.table.put(code.Note(id, f"kept {word.upper()}", vector))

    @code.app.command
    def erase() -> None:
        del code.table[1]
        code.table[2].text, code.table[2].vector = "kept", [1.0] * 32

    @code.app.query
    def found() -> list[int]:
        return ids(code.by_word.find().ranked("kept") + code.by_meaning.find().nearest([1] * 32))

    async def main():
        async with (
            code.app.open(f"sqlite:{tmp_path}") as node,
            serving_application(Edge(node), port=0) as url,
            httpx.AsyncClient(base_url=url) as http,
        ):
            await asyncio.gather(write.call(1), write.call(2))
            (await http.post("/access/purge", json={"before": "now"})).raise_for_status()
            assert all(stored())
            await erase.call()
            (await http.post("/access/purge", json={"before": "now"})).raise_for_status()
            assert not any(stored())
            assert await found.call() == [2, 2]

    asyncio.run(main())


def test_another_weight_or_size_rebuilds_the_index():
    def release(weight, size):
        code = shop(Article)
        code.by_word = code.table.index(words={"title": weight, "body": 1})
        code.by_meaning = code.table.index(vector="embedding", size=size)
        code.best = lambda: code.ask(lambda: ids(code.by_word.find().ranked("late")))
        return code

    before, after = release(1, 2), release(9, 3)
    assert before.by_meaning.definition.fingerprint != after.by_meaning.definition.fingerprint
    with before.app.test() as test:
        test.put(before.table, Article("a", 1, "late", "x y z"), Article("b", 2, "x", "late late z"))
        assert before.best() == [2, 1]
        test.restart(after.app)
        test.advance(minutes=1)
        assert after.best() == [1, 2]


def test_stored_entries_are_found_and_deleted():
    """stored/ranking.zlib has the log of `library` after `change("stored", 12)`. `app.test` checks the entries."""
    code = library()
    with code.app.test(now=WRITTEN) as test:
        stored = zlib.decompress((Path(__file__).parent / "stored/ranking.zlib").read_bytes())
        test._logs = msgspec.msgpack.decode(stored)
        test.restart()
        assert sum(code.compare.call_sync(f"{seed}") for seed in range(10)) > 20
        test.delete(code.articles, *((each.tenant, each.id) for each in test.rows(code.articles)))
        assert code.best.call_sync("a", "the", [1] * SIZE) == []


def test_mistakes_name_their_remedy():
    code = shop(Article)
    articles = code.table
    for mistake, remedy in [
        (lambda: articles.index(words={"title": 0}), "integer from 1 to 100"),
        (lambda: articles.index(words={"title": 1.5}), "integer from 1 to 100"),
        (lambda: articles.index(words={"title": 101}), "integer from 1 to 100"),
        (lambda: articles.index(words={}), "names the fields"),
        (lambda: articles.index(words={"id": 1}), "is neither"),
        (lambda: articles.index(vector="embedding"), "size=384"),
        (lambda: articles.index(vector="embedding", size=4_097), "from 1 to 4096"),
        (lambda: articles.index(vector="tags", size=3), r"list\[float\]"),
        (lambda: articles.index(vector="absent", size=3), "has no field"),
        (lambda: articles.index(vector="embedding", size=3, order="id"), "second index"),
        (lambda: articles.index(vector="embedding", size=3, words="body"), "index of its own"),
        (lambda: articles.index("id", size=3), "goes with `vector=`"),
    ]:
        with pytest.raises(AppUsageError, match=remedy):
            mistake()
    plain, by_word = articles.index(words="body"), articles.index("tenant", words={"body": 1})
    by_meaning = articles.index("tenant", vector="embedding", size=3)
    with code.app.test():
        for mistake, remedy in [
            (lambda: plain.find().ranked("x"), 'words={"body": 1}'),
            (lambda: by_word.find().ranked("x"), r"index.find\(tenant\)"),
            (lambda: by_word.find("a").ranked(None), "takes the text"),
            (lambda: by_word.find("a").ranked("x", where=True), "function of a row"),
            (lambda: list(by_meaning.find("a")), "nearest"),
            (lambda: articles.all().matching(by_meaning.find("a"), "x"), "takes an index with `words=`"),
        ]:
            with pytest.raises(AppUsageError, match=remedy):
                code.ask(mistake)
