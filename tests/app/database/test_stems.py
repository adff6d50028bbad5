"""An index with `language=` finds other forms of a word, and `ranked` requires quoted phrases."""

import pkgutil
import random
import subprocess
import zlib
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
import snowballstemmer

from benchmarks.harness.commits import CHECKOUT, RELEASE_0_11
from ropewalk import App, Refuse
from ropewalk.app.database.rows.indexes import stems
from ropewalk.app.database.transactions.transaction import CURRENT
from ropewalk.app.errors import AppUsageError
from ropewalk.testing.virtual_time import run_virtual
from tests.app.database.transactions.test_values import shop
from tests.app.state_machine.spanning_commands.test_queries import LAYOUTS, running
from tests.harness.requirements import require_release

STEMS = {
    **dict.fromkeys(["damage", "damaged", "damages"], "damag"),
    **dict.fromkeys(["pallet", "pallets"], "pallet"),
    **dict.fromkeys(["carry", "carries"], "carri"),
    **{each: each for each in ("water", "un1993", "un1993s")},
}
WRITTEN = datetime(2027, 1, 1, tzinfo=UTC)
STORED = Path(__file__).parent / "stored/stems.zlib"


@dataclass
class Claim:
    id: int
    text: str | None = None
    notes: list[str] = field(default_factory=list)


def desk(language="english", **options):
    code = shop(Claim)
    code.by_word = code.table.index(words={"text": 2, "notes": 1}, language=language, **options)
    code.ranked = lambda text, **more: code.ask(
        lambda: [hit.row.id for hit in code.by_word.find().ranked(text, **more)]
    )
    code.matching = lambda text: code.ask(lambda: [row.id for row in code.table.all().matching(code.by_word, text)])
    return code


def put(test, code, *texts):
    test.put(code.table, *(Claim(at, text) for at, text in enumerate(texts)))


def twins():
    """Return an app with claims, and with copies of their stems in an index without a language."""
    app = App("twins")
    claims, copies = app.table(Claim), app.table(Claim, name="Copy")
    by_stem = claims.index(words={"text": 2, "notes": 1}, language="english")
    by_copy = copies.index(words={"text": 2, "notes": 1})

    def stemmed(text):
        return " ".join(STEMS[each] for each in text.split())

    def change(rng, count):
        for _ in range(count):
            id_, texts = rng.randrange(60), [" ".join(rng.choices([*STEMS], k=rng.randrange(5))) for _ in range(3)]
            claims.put(Claim(id_, texts[0] or None, texts[1:]))
            copies.put(Claim(id_, stemmed(texts[0]), [*map(stemmed, texts[1:])]))

    def compared(rng):
        loose, *phrases = (" ".join(rng.choices([*STEMS], k=rng.randint(1, 2))) for _ in range(rng.randint(1, 3)))
        limit, divisor = rng.choice([1, 4, 100]), rng.choice([1, 2])

        def is_wanted(copy):
            texts = [each.split() for each in (copy.text, *copy.notes)]
            runs = {" ".join(run) for words in texts for run in (*pairwise(words), *zip(words))}
            return runs.issuperset(map(stemmed, phrases)) and copy.id % divisor == 0

        text = " ".join([loose, *(f'"{each}"' for each in phrases)])
        hits = by_stem.find().ranked(text, limit=limit, where=lambda row: row.id % divisor == 0)
        right = by_copy.find().ranked(stemmed(text.replace('"', "")), limit=limit, where=is_wanted)
        assert [(hit.row.id, hit.score) for hit in hits] == [(hit.row.id, hit.score) for hit in right], text
        found = [each.id for each in claims.all().matching(by_stem, text)]
        assert found == [each.id for each in copies.all().matching(by_copy, stemmed(text.replace('"', "")))], text
        return len(hits)

    @app.command
    def change_and_compare(seed: int, count: int) -> int:
        change(random.Random(seed), count)
        return compared(random.Random(seed))

    @app.query
    def compare(seed: int) -> int:
        return compared(random.Random(seed))

    return SimpleNamespace(**locals())


@pytest.mark.parametrize("layout", LAYOUTS)
def test_stems_and_phrases_find_what_a_copy_of_the_stems_and_a_condition_find(layout):
    code = twins()

    async def main():
        async with running(code.app, layout):
            hits = [await code.change_and_compare.call(seed, 80 if seed == 0 else 3) for seed in range(4)]
            return hits + [await code.compare.call(seed) for seed in range(25)]

    assert sum(run_virtual(main())) > 100


def test_a_word_finds_its_other_forms_but_a_code_stays_whole():
    code = desk()
    with code.app.test() as test:
        put(test, code, "Damaged RÉSUMÉS", "UN1993", "UN19930 mp3s", "damages")
        assert [code.ranked(each) for each in ("damaging", "resume", "un1993", "mp3")] == [[3, 0], [0], [1], []]
        assert [code.matching(each) for each in ("damaging res", '"resumes damage"', "UN1993")] == [[0], [0], [1, 2]]


@pytest.mark.parametrize(
    ("search", "ids"),
    [
        ('"water damaged"', [0]),
        ("“water damaged”", [0]),
        ("„water damaged“", [0]),
        ('"damage water"', [1]),
        ('"water dam"', []),
        ('"pallet" water', [0]),
        ('"water" "crates"', [2]),
        ('"water damaged', [0, 1, 2]),
        ('"" "?" crates', [2]),
        ('"absent" water', []),
    ],
)
def test_a_quoted_part_is_required_within_one_text(search, ids):
    code = desk()
    with code.app.test() as test:
        claims = Claim(0, "Water-damage, pallets"), Claim(1, "damaged water"), Claim(2, "water", ["damaged", "crate"])
        test.put(code.table, *claims)
        assert sorted(code.ranked(search)) == ids


def test_what_an_apostrophe_attaches_to_a_word_counts_only_in_a_phrase():
    code = desk()
    with code.app.test() as test:
        put(
            test,
            code,
            "tenant's pipe",
            "a landlord pipe",
            "landlord's pipe",
            "l'eau",
            "l'arbre",
            "O'Brien's size S",
        )
        for search in "landlord's", "LANDLORD\u2019S":
            assert (sorted(code.ranked(search)), code.matching(search)) == ([1, 2], [1, 2])
        searches = '"landlord\'s pipe"', "l'eau", "o'brien", '"size s"', '"_\'s"'
        assert [code.ranked(each) for each in searches] == [[2], [3], [5], [5], []]


@pytest.mark.parametrize(
    ("search", "ids"),
    [
        ('3" pipe 4" drain', [0, 1]),
        ("3” pipe ½” drain", [0, 1]),
        ('3" "pipe and" 4"', [0]),
        ('"drain 5" pipe', [1]),
    ],
)
def test_an_inch_mark_opens_no_phrase(search, ids):
    code = desk()
    with code.app.test() as test:
        put(test, code, '3" pipe and 4" drain', "drain 5")
        assert sorted(code.ranked(search)) == ids


def test_phrases_in_scripts_without_spaces_keep_their_order():
    code = desk()
    with code.app.test() as test:
        put(test, code, "東京都の iPhones", "京都と東京", "iPhone 東京")
        searches = '"東京都"', '"東京"', '"iphone 東"', '"都の iphone"', '"京都東"'
        assert [sorted(code.ranked(each)) for each in searches] == [[0], [0, 1, 2], [2], [0], []]


def test_an_index_without_a_language_ignores_quotes():
    code = desk(None)
    with code.app.test() as test:
        put(test, code, "damaged water", "damage")
        assert code.ranked('"water damaged"') == [0]


def test_a_rare_phrase_builds_only_the_rows_that_have_it():
    code = desk()

    def search():
        return len(code.by_word.find().ranked('"water damage"')), sum(map(len, CURRENT.get().used_rows.values()))

    with code.app.test() as test:
        put(test, code, *["damaged water"] * 50, "some water damage")
        assert code.ask(search) == (1, 1)


def test_each_language_of_the_library_has_its_stems():
    modules = [each.name for each in pkgutil.iter_modules(snowballstemmer.__path__) if "_stemmer" in each.name]
    assert len(modules) > 30
    for language in [each.removesuffix("_stemmer") for each in modules]:
        assert stems.Stems({"text": 1}, language).listed("A4 x") == ["a4", "x"]
    for language, text in ("german", "Häuser Haus"), ("russian", "книги книга"), ("hindi", "लड़कों लड़के"):
        assert len(set(stems.Stems({"text": 1}, language).listed(text))) == 1


def test_a_row_with_too_many_words_is_refused_before_their_stems_are_computed():
    code = desk()
    misses = code.by_word.definition.search.stem.cache_info().misses
    with code.app.test(), pytest.raises(Refuse, match=r"too_large.*15001 distinct words"):
        code.do(lambda: code.table.add(Claim(1, " ".join(f"w{each}" for each in range(15_001)))))
    assert code.by_word.definition.search.stem.cache_info().misses == misses


def test_another_language_or_stemmer_rebuilds_the_index(monkeypatch):
    plain, english, german = (desk(each, name="by_word") for each in (None, "english", "german"))
    with plain.app.test() as test:
        put(test, plain, "damaged", "Häuser")
        for code, ids in (english, [0]), (german, [1]), (plain, []):
            test.restart(code.app)
            test.advance(minutes=1)
            assert code.ranked("damage haus") == ids
    monkeypatch.setattr(stems.metadata, "version", lambda _: "99")
    assert desk(name="by_word").by_word.definition.fingerprint != english.by_word.definition.fingerprint


def test_stored_stems_are_found_and_deleted():
    """stored/stems.zlib has the log of `twins` after `change_and_compare(0, 20)`. `app.test` checks the entries."""
    code = twins()
    with code.app.test(now=WRITTEN) as test:
        test._logs = msgspec.msgpack.decode(zlib.decompress(STORED.read_bytes()))
        test.restart()
        test.advance(minutes=1)
        assert sum(code.compare.call_sync(seed) for seed in range(10)) > 10
        for table in code.claims, code.copies:
            test.delete(table, *(each.id for each in test.rows(table)))
        assert code.compare.call_sync(0) == 0


PROGRAM = """
import sys
from dataclasses import dataclass
from ropewalk import App

@dataclass
class Claim:
    id: int
    text: str

app = App("desk")
claims = app.table(Claim)
options = {"language": sys.argv[3]} if sys.argv[3:] else {}
by_word = claims.index(words={"text": 1}, name="by_word", **options)

@app.command
def add(text: str) -> None:
    claims.put(Claim(len(claims), text))

@app.query
def search() -> list[int]:
    return sorted(hit.row.id for hit in by_word.find().ranked("damaged"))

with app.open(sys.argv[1]):
    add.call_sync(sys.argv[2])
    print(search.call_sync())
"""


@pytest.mark.second_tier
def test_release_0_11_never_writes_its_words_among_the_stems(tmp_path):
    (program := tmp_path / "desk.py").write_text(PROGRAM)

    def add(installation, *arguments):
        words = [installation.python, program, f"sqlite:{tmp_path / 'data'}", *arguments]
        return subprocess.check_output(words, env={"PYTHONPATH": str(installation.tree)}, text=True).strip()

    old = require_release(RELEASE_0_11)
    assert add(old, "damaged") == "[0]"
    assert add(CHECKOUT, "damages", "english") == "[0, 1]"
    assert add(old, "damaged") == "[0, 2]"
    assert add(CHECKOUT, "damage", "english") == "[0, 1, 2, 3]"


def test_mistakes_name_their_remedy():
    code = desk()
    plain = code.table.index(words={"text": 2, "notes": 1})
    for mistake, remedy in [
        (lambda: code.table.index(words={"text": 1}, language="en"), "Use one of arabic, .* english, "),
        (lambda: code.table.index(words={"text": 1}, language=""), "Use one of"),
        (lambda: code.table.index(words="text", language="english"), "goes with weights"),
        (lambda: code.table.index("text", language="english"), "goes with weights"),
    ]:
        with pytest.raises(AppUsageError, match=remedy):
            mistake()
    with code.app.test():
        with pytest.raises(AppUsageError, match="add one without it"):
            code.ranked("dam", prefix=True)
        with pytest.raises(AppUsageError, match="the same `language=`"):
            code.ask(lambda: code.table.all().matching([code.by_word, plain], "damage"))
