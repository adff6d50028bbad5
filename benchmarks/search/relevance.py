"""The relevance of `ranked` against SQLite's FTS5, by nDCG@10 on the Cranfield collection.

    python -m benchmarks.search.relevance FOLDER

The folder has the files `cran.all.1400`, `cran.qry` and `cranqrel`, which are not in this repository. They are
1,400 abstracts on aeronautics, 225 questions, and judgements of relevance on Cleverdon's scale. Neither side has
stems or stop words, and both search for any of a question's distinct words.
"""

import re
import sqlite3
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import astuple, dataclass
from math import log2
from pathlib import Path
from statistics import mean

from ropewalk import App

_HITS = 10
_LOSS_MAX = 0.02


@dataclass
class Abstract:
    id: int
    title: str
    body: str


app = App("cranfield")
abstracts = app.table(Abstract)
by_word = {weight: abstracts.index(words={"title": weight, "body": 1}, name=f"by_{weight}") for weight in (1, 3)}
"""By the weight of the title."""


@app.command
def add(rows: list[Abstract]) -> None:
    for each in rows:
        abstracts.add(each)


@app.query
def best(question: str, weight: int) -> list[int]:
    return [hit.row.id for hit in by_word[weight].find().ranked(question, limit=_HITS)]


def main(folder: Path) -> None:
    """Print both sides' mean nDCG@10 for each weight, and fail if `ranked` is much worse."""
    rows = [Abstract(at, each["T"], each["W"]) for at, each in enumerate(_records(folder / "cran.all.1400"), 1)]
    questions, gains = [each["W"] for each in _records(folder / "cran.qry")], _gains(folder / "cranqrel")
    losses = []
    with app.open("memory:"), closing(sqlite3.connect(":memory:")) as database:
        for at in range(0, len(rows), 20):
            add.call_sync(rows[at : at + 20])
        database.execute("CREATE VIRTUAL TABLE abstracts USING fts5(title, body)")
        database.executemany("INSERT INTO abstracts (rowid, title, body) VALUES (?, ?, ?)", map(astuple, rows))
        for weight in by_word:
            ours = mean(_ndcg(best.call_sync(text, weight), gains[at]) for at, text in enumerate(questions, 1))
            theirs = mean(_ndcg(_fts5(database, text, weight), gains[at]) for at, text in enumerate(questions, 1))
            print(f"nDCG@{_HITS} with a title's weight of {weight}: ranked {ours:.4f}, FTS5 {theirs:.4f}")
            losses.append(theirs - ours)
    if max(losses) > _LOSS_MAX:
        sys.exit(f"`ranked` is more than {_LOSS_MAX} below FTS5.")


def _records(file: Path) -> list[dict[str, str]]:
    """Return the texts of each record by their one-letter tags. Judgements number records by their places."""
    records = []
    for record in re.split(r"^\.I .*$", file.read_text(), flags=re.MULTILINE)[1:]:
        texts = defaultdict[str, str](str)
        for tag, text in re.findall(r"^\.([A-Z])\s(.*?)(?=^\.[A-Z]\s|\Z)", record, re.MULTILINE | re.DOTALL):
            texts[tag] += text
        records.append(dict(texts))
    return records


def _gains(file: Path) -> Mapping[int, Mapping[int, int]]:
    """Return each question's relevant abstracts with their gains. Grade 1 is the best, and 4 the worst."""
    gains = defaultdict[int, dict[int, int]](dict)
    for line in file.read_text().splitlines():
        question, abstract, grade = map(int, line.split())
        if 1 <= grade <= 4:
            gains[question][abstract] = 5 - grade
    return gains


def _fts5(database: sqlite3.Connection, question: str, weight: int) -> list[int]:
    query = " OR ".join(f'"{word}"' for word in sorted({*re.findall("[a-z0-9]+", question.lower())}))
    statement = "SELECT rowid FROM abstracts(?) ORDER BY bm25(abstracts, ?, 1), rowid LIMIT ?"
    return [id_ for (id_,) in database.execute(statement, [query, weight, _HITS])]


def _ndcg(ids: Sequence[int], gains: Mapping[int, int]) -> float:
    def discounted(ordered: Sequence[int]) -> float:
        return sum(gain / log2(rank + 1) for rank, gain in enumerate(ordered[:_HITS], 1))

    return discounted([gains.get(each, 0) for each in ids]) / discounted(sorted(gains.values(), reverse=True))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
