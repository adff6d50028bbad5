"""`matching` finds the rows that a plain scan finds, and reads little to find them."""

import random
from contextlib import aclosing
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime, timedelta
from enum import Enum
from types import SimpleNamespace

import pytest

from ropewalk import Refuse
from ropewalk.app import Migration
from ropewalk.app.database.rows.indexes import words
from ropewalk.app.database.rows.indexes.words import word_list
from ropewalk.app.database.store.overlay import CommandOverlay
from ropewalk.app.database.transactions import search
from ropewalk.app.database.transactions.transaction import CURRENT
from ropewalk.app.errors import AppUsageError
from ropewalk.testing.virtual_time import run_virtual
from tests.app.database.transactions.test_values import shop
from tests.app.state_machine.spanning_commands.test_queries import LAYOUTS, running


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Refund NOT received, order_17!", "17 not order received refund"),
        ("Łódź Smørrebrød Straße İSTANBUL Diyarbakır œuvre", "diyarbakir istanbul lodz oeuvre smorrebrod strasse"),  # noqa: RUF001
        ("re\u0301sume\u0301 RÉSUMÉ Ｒｅｆｕｎｄ ﬁle co\u00adoperate", "cooperate file refund resume"),  # noqa: RUF001
        ("Việt Nam’s", "nam s viet"),  # noqa: RUF001
        ("ΟΔΌΣ οδος Ёлка", "οδοσ елка"),
        ("हिन्दी भाषा", "भाषा हिन्दी"),
        ("كِتَاب שָׁלוֹם", "שלום كتاب"),
        ("iPhoneを東京都。コーヒー", "iphone を東 コー ヒー ー ーヒ 京都 東京 都"),
        ("한국어 검색", "검색 한국어"),
        ("👍 -- \0 \ud800", ""),
        ("x" * 3_000, "x" * 64),
    ],
)
def test_words_ignore_case_and_accents_in_each_script(text, expected):
    assert set(word_list(text)) == set(expected.split())


def test_ascii_text_has_the_same_words_beside_other_text():
    text = "".join(f"a{chr(code)}B{code} " for code in range(128))
    assert word_list(text + "é") == [*word_list(text), "e"]


@dataclass
class Ticket:
    tenant: str
    id: int
    subject: str | None
    due: int | None = None
    tags: list[str] = field(default_factory=list)


@dataclass
class Message:
    tenant: str
    ticket: int
    number: int
    body: str
    is_hidden: bool = False


def desk():
    code = shop(Ticket, key=("tenant", "id"))
    code.tickets = tickets = code.table
    code.messages = code.app.table(Message, key=("tenant", "ticket", "number"))
    code.by_due = tickets.index("tenant", order="-due")
    code.by_tag = tickets.index(each="tags")
    code.by_subject = tickets.index(words=["subject", "tags"])
    code.by_body = code.messages.index("tenant", words="body", where=lambda row: not row.is_hidden)
    return code


SPELLINGS = {
    "refund": ["refund", "REFUND"],
    "refunded": ["Refunded"],
    "recu": ["reçu", "RECU"],
    "lodz": ["Łódź"],
    "not": ["not"],
    "note": ["noté"],
    "parcel": ["parcel"],
    "zebra": ["zebra"],
}
PLAIN = {spelling: word for word, spellings in SPELLINGS.items() for spelling in spellings}


def change(code, rng):
    def text():
        return ", ".join(rng.choices([*PLAIN], [30, 10, 10, 5, 3, 2, 20, 4, 2, 0.5], k=rng.randrange(4)))

    for _ in range(60):
        tenant, id_, kind = rng.choice("ab"), rng.randrange(60), rng.random()
        if kind < 0.4:
            tags = rng.sample(["parcel", "zebra", "not"], rng.randrange(3))
            code.tickets.put(Ticket(tenant, id_, text() or None, rng.choice([None, *range(9)]), tags))
        elif kind < 0.85:
            code.messages.put(Message(tenant, id_, rng.randrange(3), text(), rng.random() < 0.2))
        elif (message := code.messages.find(tenant, id_).first()) and kind < 0.95:
            message.body = text()
        elif (tenant, id_) in code.tickets:
            del code.tickets[tenant, id_]


def compare(code, rng):
    """Check one search against a scan, and return the number of its rows."""
    tenant = rng.choice("ab")
    rows = rng.choice(
        [
            code.tickets.all(),
            code.tickets.find(tenant),
            code.by_due.find(tenant),
            code.by_due.between((tenant, 2), (tenant, 7)),
            code.by_due.between(("a", 2), ("b", None)),
            code.by_tag.find(),
            code.by_tag.find("parcel"),
        ]
    )
    rows = rows.reversed() if rng.random() < 0.4 else rows
    wanted = [word[: rng.choice([2, 3, 9])] for word in rng.sample([*SPELLINGS], rng.choice([0, 1, 1, 2, 2, 3]))]
    in_subject, in_body = rng.choice([(True, False), (False, True), (True, True)])

    def has_all(ticket):
        texts = [ticket.subject or "", *ticket.tags] if in_subject else []
        if in_body and ticket.tenant == tenant:
            texts += [each.body for each in code.messages.find(tenant, ticket.id) if not each.is_hidden]
        if not in_subject and ticket.tenant != tenant:
            return False
        known = [PLAIN[each] for text in texts for each in text.split(", ") if each]
        return all(any(each.startswith(word) for each in known) for word in wanted)

    expected = [each for each in rows if has_all(each)]
    sources = [code.by_subject] * in_subject + [code.by_body.find(tenant)] * in_body
    found = rows.matching(sources, " ".join(wanted[:2]).upper()).matching(sources, " ".join(wanted[2:]))
    assert list(found) == expected
    assert found.count() == len(expected)
    assert found.first() == next(iter(expected), None)
    assert list(found.values("id")) == [(each.id,) for each in expected]
    assert found.sum("due") == sum(each.due or 0 for each in expected)
    assert list(found.reversed()) == [each for each in rows.reversed() if has_all(each)]
    paged = [found.page(limit=5)]
    while paged[-1].next:
        paged.append(found.page(after=paged[-1].next, limit=5))
    assert [each for page in paged for each in page.items] == expected
    return len(expected)


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("seed", range(4))
def test_a_search_finds_what_a_scan_finds_by_every_plan(seed, partitions, monkeypatch):
    # Small bounds give these few rows the plans of many.
    monkeypatch.setattr(search, "_FIRST_POSTINGS", [1, 12, 30, 256][seed])
    monkeypatch.setattr(search, "_POSTINGS_PER_TEXT", [0, 1, 2, 2][seed])
    monkeypatch.setattr(search, "_FIRST_LOOKUPS", [0, 3, 0, 64][seed])
    monkeypatch.setattr(search, "_ENTRIES_PER_LOOKUP", [1, 16, 16, 16][seed])
    monkeypatch.setattr(search, "_ENTRIES_PER_CANDIDATE", [4, 1, 1, 4][seed])
    code, found = desk(), 0
    with code.app.test(partitions=partitions):
        for step in range(10):
            code.do(lambda: change(code, random.Random(f"{seed} {step}")))  # noqa: B023
            found += sum(code.ask(lambda: compare(code, random.Random(f"{seed} {step} {at}"))) for at in range(3))  # noqa: B023

        def own_changes():
            rng = random.Random(seed)
            change(code, rng)
            return compare(code, rng)

        found += code.do(own_changes)
    assert found > 100


def notes(**options):
    code = shop(make_dataclass("Note", [("id", int), ("text", str), ("until", datetime | None, None)]), **options)
    code.Note, code.by_word = code.table.definition.row_type, code.table.index(words="text")
    code.ids = lambda text: [each.id for each in code.table.all().matching(code.by_word, text)]
    return code


@pytest.mark.parametrize("text", ["rare", "common", "c", "common rare", "odd common"])
def test_a_page_reads_few_keys_whether_its_words_are_rare_or_common(text):
    code, keys_read = notes(), []

    class Counting:
        def __init__(self, below):
            self.below, self.get = below, below.get

        def page(self, *bounds, **options):
            keys_read.extend(rows := self.below.page(*bounds, **options))
            return rows

    def first_page():
        transaction = CURRENT.get()
        transaction.store = CommandOverlay(Counting(transaction.store))
        return code.table.all().matching(code.by_word, text).page(limit=3).items

    with code.app.test() as test:
        texts = [f"common {'odd' * (id_ % 2)} {'rare' * (id_ > 5_990)}" for id_ in range(6_000)]
        test.put(code.table, *(code.Note(*each) for each in enumerate(texts)))
        assert len(code.ask(first_page)) == 3
    assert 3 <= len(keys_read) < 3_000


def test_a_search_without_words_keeps_the_rows_that_belong_to_the_index():
    code = shop(make_dataclass("Case", [("id", int), ("tenant", str), ("text", str), ("is_open", bool, True)]))
    cases, Case = code.table, code.table.definition.row_type
    Remark = make_dataclass("Remark", [("case", int), ("id", int), ("tenant", str), ("author", str), ("text", str)])
    remarks = code.app.table(Remark, key=("case", "id"))
    own, opened = cases.index("tenant", words="text"), cases.index(words="text", where=lambda row: row.is_open)
    by_tenant, by_author, by_case = (remarks.index(each, words="text") for each in ("tenant", "author", "case"))
    counted = cases.index("tenant", totals=[])

    def ids(words, rows=None):
        found = (cases.all() if rows is None else rows).matching(words, "? 🙂")
        listed = [id_ for (id_,) in found.values("id")]
        assert found.count() == len(listed)
        return listed

    def check():
        assert ids(own.find("a")) == ids(own.find("a"), counted.find()) == [1, 2]
        assert ids(own.find("a"), counted.find("b")) == []
        assert ids(opened) == [1, 3, 4]
        assert ids([opened, own.find("a")]) == [1, 2, 3, 4]
        assert (ids(by_tenant.find("b")), ids(by_author.find("ada")), ids(by_case.find(4))) == ([3, 4], [3], [4])
        assert [each.count for each in counted.find("a").matching(own.find("a"), "").groups()] == [2]

    with code.app.test() as test:
        test.put(cases, Case(1, "a", "x"), Case(2, "a", "!", False), Case(3, "b", "x"), Case(4, "b", ""))
        test.put(remarks, Remark(3, 1, "b", "ada", "!"))
        code.ask(check)
        code.do(check)


def test_a_loop_visits_the_rows_that_matched_when_it_began():
    code = notes()

    def rewrite():
        for note in code.table.all().matching(code.by_word, "old"):
            note.text = "new"
            code.table.put(code.Note(note.id + 100, "old"))
            yield note.id

    with code.app.test() as test:
        test.put(code.table, *(code.Note(id_, "old") for id_ in range(100)))
        assert code.do(lambda: list(rewrite())) == code.ask(lambda: code.ids("new")) == [*range(100)]


def test_an_expired_message_no_longer_finds_its_ticket():
    code = shop(Ticket)
    Draft = make_dataclass("Draft", [("ticket", int), ("id", int), ("text", str), ("until", datetime)])
    drafts = code.app.table(Draft, key=("ticket", "id"), expires="until")
    by_word = drafts.index(words="text")

    def count(later_s):
        CURRENT.get().time_ns += later_s * 10**9
        return code.table.all().matching(by_word, "hello").count()

    with code.app.test() as test:
        test.put(code.table, Ticket("a", 1, None))
        code.do(lambda: drafts.add(Draft(1, 1, "Hello", code.app.now() + timedelta(seconds=5))))
        assert [code.ask(lambda: count(0)), code.ask(lambda: count(9))] == [1, 0]


@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_live_search_follows_the_texts_of_all_partitions(layout):
    code = notes()

    @code.app.command
    def write(id: int, text: str) -> None:
        code.table.put(code.Note(id, text))

    @code.app.query
    def find(text: str) -> list[int]:
        return code.ids(text)

    async def main():
        async with running(code.app, layout), aclosing(find.watch("lodz")) as results:
            seen = [await anext(results)]
            for id_, text in (1, "Łódź"), (2, "Lodzermensch"), (3, "LODZ"), (1, "Kraków"):
                await write.call(id_, text)
                seen.append(await anext(results))
            return seen

    assert run_virtual(main()) == [[], [1], [1, 2], [1, 2, 3], [2, 3]]


@pytest.mark.parametrize("partitions", [1, 3])
def test_an_index_is_built_for_stored_rows_and_follows_a_migration(partitions):
    before = shop(make_dataclass("Note", [("id", int), ("text", str)]))
    with before.app.test(partitions=partitions) as test:
        test.put(before.table, *(before.table.definition.row_type(id_, f"colour n{id_}") for id_ in range(30)))
        test.restart((indexed := notes()).app)
        test.advance(minutes=1)
        assert indexed.ask(lambda: indexed.ids("colour n2")) == [2, *range(20, 30)]

        def respell(text: str):
            return {"text": text.replace("colour", "hue")}

        migrated = notes(app_options={"migrations": [Migration(1, "Note", convert=respell)]})
        test.restart(migrated.app)
        test.advance(minutes=1)
        assert migrated.ask(lambda: [migrated.ids("colour"), migrated.ids("hue n7")]) == [[], [7]]


def test_other_rules_for_words_rebuild_the_index(monkeypatch):
    before = notes().by_word.definition.fingerprint
    monkeypatch.setattr(words, "rules_checksum", words.rules_checksum.__wrapped__)
    assert notes().by_word.definition.fingerprint == before
    monkeypatch.setattr(words, "unicodedata", SimpleNamespace(unidata_version="99"))
    assert notes().by_word.definition.fingerprint != before


def test_a_text_or_search_over_the_limit_is_refused_and_not_cut():
    code = notes()
    with code.app.test():
        code.do(lambda: code.table.add(code.Note(1, " ".join(f"word{each}" for each in range(15_000)))))
        assert code.ask(lambda: code.ids("word14999")) == [1]
        with pytest.raises(Refuse, match="40000 distinct words"):
            code.do(lambda: code.table.add(code.Note(2, " ".join(f"word{each}" for each in range(40_000)))))
        with pytest.raises(Refuse, match="at most 256 words"):
            code.ask(lambda: code.ids(" ".join(map(str, range(257)))))
        code.do(lambda: code.table.__delitem__(1))
        assert code.ask(lambda: code.ids("word")) == []


def test_mistakes_name_their_remedy():
    code = desk()
    Remark = make_dataclass("Remark", [("id", int), ("tenant", str), ("ticket", int), ("text", str)])
    unrelated = code.app.table(Remark).index(words="text")
    Reply = make_dataclass("Reply", [("tenant", str), ("id", int), ("ticket", int), ("text", str)])
    references = {("tenant", "ticket"): code.tickets}
    referring = code.app.table(Reply, key=("tenant", "id", "ticket"), references=references).index(words="text")
    coloured = code.app.table(make_dataclass("Coloured", [("id", int), ("colour", Enum("Colour", {"RED": "red"}))]))
    for mistake, remedy in [
        (lambda: code.tickets.index(words="due"), "Ticket.due is neither"),
        (lambda: coloured.index(words="colour"), "is neither"),
        (lambda: code.tickets.index(words=[]), "names the fields"),
        (lambda: code.tickets.index(words="subject", order="due"), "second index"),
    ]:
        with pytest.raises(AppUsageError, match=remedy):
            mistake()
    rows = code.tickets.all()
    with code.app.test():
        for mistake, remedy in [
            (lambda: rows.matching(code.by_body, "x"), r"index.find\(tenant\), text"),
            (lambda: code.by_subject.find("refund"), r"matching\(index, text"),
            (lambda: list(code.by_body.find("a")), "lists no rows"),
            (lambda: rows.matching(code.by_due.find("a"), "x"), "takes an index with `words=`"),
            (lambda: rows.matching(unrelated, "x"), "its key must begin with theirs"),
            (lambda: rows.matching(referring, "x"), r"key=\('tenant', 'ticket', 'id'\)"),
        ]:
            with pytest.raises(AppUsageError, match=remedy):
                code.ask(mistake)
