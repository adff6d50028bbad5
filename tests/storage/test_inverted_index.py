"""An index on disk finds documents by their entries, and is never half written."""

import sqlite3
from pathlib import Path

import pytest

from ropewalk.errors import NotAccepted, Rejected
from ropewalk.storage.indexes.inverted_index import IndexDocument, IndexProgress, IndexRange, InvertedIndex


def damage(path: Path) -> None:
    """Overwrite the page in which the documents of an index begin. Only who reads them notices."""
    database = sqlite3.connect(path)
    [[page]] = database.execute("SELECT rootpage FROM sqlite_master WHERE name = 'documents'")
    [[size]] = database.execute("PRAGMA page_size")
    database.close()
    with path.open("r+b") as file:
        file.seek((page - 1) * size)
        file.write(b"\x55" * size)


def found(store: InvertedIndex, *ranges: IndexRange, after: int = 0, limit: int = 100) -> list[str]:
    return [each.key for each in store.read(store.numbers(ranges, after=after, limit=limit))]


def test_documents_are_found_by_ranges_of_their_entries_in_the_order_in_which_they_came(tmp_path: Path) -> None:
    store = InvertedIndex(tmp_path / "index.db", form="1")
    store.write(
        [
            IndexDocument("c", "1", [("size", "1"), ("size", "3"), ("kind", "x")]),
            IndexDocument("a", "1", [("size", "2"), ("kind", "x")], others=[("colour", "red")]),
        ],
        IndexProgress(7),
    )
    assert found(store, IndexRange("size", "1", "4")) == ["c", "a"]
    assert found(store, IndexRange("size", "2", "4")) == ["c", "a"]
    assert found(store, IndexRange("size", "2", "2\0"), IndexRange("size", "9", "\uffff")) == ["a"]
    assert found(store, IndexRange("kind", "x", "x\0"), limit=1) == ["c"]
    assert found(store, IndexRange("kind", "x", "x\0"), after=1) == ["a"]
    assert found(store, IndexRange("colour", "", "\uffff")) == found(store, IndexRange("unknown")) == []
    assert store.count([IndexRange("size", "1", "4")], limit=100) == 3
    assert store.count([IndexRange("size", "1", "4"), IndexRange("kind", "x", "x\0")], limit=4) == 4
    store.write([IndexDocument("c", "2", [("size", "9")]), IndexDocument("a", "", [])], IndexProgress(8))
    assert (found(store, IndexRange("size", "", "\uffff")), found(store, IndexRange("kind", "", "\uffff"))) == (
        ["c"],
        [],
    )
    store.close()
    again = InvertedIndex(tmp_path / "index.db", form="1")
    assert (again.progress, found(again, IndexRange("size", "9", "9\0"))) == (IndexProgress(8), ["c"])
    again.close()
    other = InvertedIndex(tmp_path / "index.db", form="2")
    assert (other.progress, found(other, IndexRange("size", "9", "9\0"))) == (IndexProgress(), [])
    other.close()


def test_what_is_read_in_one_block_is_of_one_moment(tmp_path: Path) -> None:
    store = InvertedIndex(tmp_path / "index.db", form="1")
    store.write([IndexDocument("a", "1", [("size", "1")])], IndexProgress(1))
    with store.unchanged():
        assert store.keys_in(IndexRange("size", "", "\uffff"), limit=9) == ["1"]
        store.write([IndexDocument("a", "2", [("size", "2")])], IndexProgress(2))
        assert store.having([1], ("size", "1")) == [1]
    assert store.having([1], ("size", "1")) == []
    store.close()


def test_a_full_disk_costs_the_whole_write_and_nothing_else(tmp_path: Path) -> None:
    store = InvertedIndex(tmp_path / "index.db", form="1")
    store.write([IndexDocument("a", "1", [("size", "1")])], IndexProgress(1))
    store._database.execute("PRAGMA max_page_count = 20")
    many = [IndexDocument(f"{number}", "1", [("other", "x" * 1_000)]) for number in range(200)]
    with pytest.raises(NotAccepted, match="Free some space"):
        store.write(many, IndexProgress(2))
    assert (store.progress, found(store, IndexRange("size", "1", "1\0"))) == (IndexProgress(1), ["a"])
    store._database.execute("PRAGMA max_page_count = 100000")
    store.write(many, IndexProgress(2))
    assert len(found(store, IndexRange("other", "", "\uffff"), limit=1_000)) == 200
    store.close()


def test_a_file_that_is_no_index_is_put_aside(tmp_path: Path) -> None:
    path = tmp_path / "index.db"
    path.write_text("a text" * 1_000)
    store = InvertedIndex(path, form="1")
    store.write([IndexDocument("a", "1", [("size", "1")])], IndexProgress(1))
    store.close()
    assert path.with_name("index.db.damaged").read_text() == "a text" * 1_000


def test_a_place_where_no_file_can_be_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Rejected, match="can't hold an index"):
        InvertedIndex(tmp_path, form="1")


def test_damage_that_is_found_later_is_told(tmp_path: Path) -> None:
    path = tmp_path / "index.db"
    store = InvertedIndex(path, form="1")
    store.write([IndexDocument("a", "1", [("size", "1")])], IndexProgress(1))
    store.close()
    damage(path)
    store = InvertedIndex(path, form="1")
    assert (store.progress, store.is_damaged) == (IndexProgress(1), False)
    with pytest.raises(NotAccepted, match="is damaged"):
        store.read([1])
    assert store.is_damaged
    store.put_aside()
    again = InvertedIndex(path, form="1")
    assert again.progress == IndexProgress()
    again.close()
