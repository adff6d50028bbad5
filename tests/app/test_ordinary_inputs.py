"""The most ordinary right program that comes near each guard of messages, files, streams and searches passes it."""

import asyncio
import functools
import json
import typing
from collections.abc import AsyncGenerator, Generator, Iterator
from dataclasses import dataclass, make_dataclass
from enum import StrEnum
from typing import Annotated, Literal, NewType

import pydantic
import pytest

from ropewalk import App, Refuse
from ropewalk.access import AccessFolder
from ropewalk.access.data_marks import missing_settings
from ropewalk.access.token_claims import holder_of
from ropewalk.app import AppUsageError
from ropewalk.text.decoding import decode
from tests.access.secured import access_folder
from tests.app.data_tools.test_import import rows
from tests.app.data_tools.test_import_runs import sent_by
from tests.events.kafka.test_handlers import ENVELOPE, STRUCTURED, TOPIC, subscriber

# Kafka.


def test_a_producer_sends_an_event_again_with_other_spacing_and_order():
    app, taken = subscriber(str, dict[str, float])
    headers = {"ce_source": "/a", "ce_id": "1", "ce_type": "paid"}
    with app.test() as test:
        for value in b'{"net":1.5,"tax":2}', b'{"tax": 2, "net": 1.5}':
            test.receive_message(TOPIC, "ada", value, headers=headers)
        test.receive_message(TOPIC, "ada", ENVELOPE | {"data": {"tax": 2, "net": 1.5}}, headers=STRUCTURED)
        with pytest.raises(Refuse, match="deduplicate_s=0"):
            test.receive_message(TOPIC, "ada", b'{"net":1.50000000000000000001,"tax":2}', headers=headers)
    assert taken == [("ada", {"net": 1.5, "tax": 2})]


def test_two_producers_number_their_events_alike():
    app, taken = subscriber(str, int)
    with app.test() as test:
        for value, source in enumerate(["/north", "/south"]):
            test.receive_message(TOPIC, "ada", value, headers={"ce_source": source, "ce_id": "1"})
    assert taken == [("ada", 0), ("ada", 1)]


@pytest.mark.parametrize("key", ["Łódź", '{"id":7}', "north\t7", ""])
def test_a_key_is_any_text_beside_a_header_with_a_binary_value(key):
    app, taken = subscriber(str, int)
    with app.test() as test:
        test.receive_message(TOPIC, key, 1, headers={"größe": b"\0\xff"})
    assert taken == [(key, 1)]


def test_an_envelope_has_extensions_and_a_value_has_brackets_in_its_texts():
    app, taken = subscriber(str, list[str])
    extensions = {"sampled": True, "sequence": 7, "partitionkey": "ada", "dataschema": None}
    with app.test() as test:
        test.receive_message(TOPIC, "ada", ENVELOPE | extensions | {"data": ["[{" * 500]}, headers=STRUCTURED)
    assert taken == [("ada", ["[{" * 500])]


# Imports.


@pytest.mark.parametrize(
    ("story", "sent"),
    [
        pytest.param("ab / cd / ef", "ab cd ef", id="one_name_each_day"),
        pytest.param("1:aab / 2:acd / 3:aeb", "aab acd aeb", id="dated_names_with_a_standing_row"),
        pytest.param("aBc / abc", "ac b", id="corrected_the_next_day"),
    ],
)
def test_regular_files_need_no_flag(story, sent):
    assert sent_by(story) == sent


@pytest.mark.parametrize(
    ("lines", "names"),
    [
        pytest.param('a,"Ada Lovelace\n12 Main St, London"\nb,Ben\n', ["Ada Lovelace\n12 Main St, London", "Ben"]),
        pytest.param("a,Ada\nb,Total Energies\n", ["Ada", "Total Energies"]),
        pytest.param("a,'t Hooft\nb,O'Brien\n", ["'t Hooft", "O'Brien"]),
        pytest.param("a,Ada,\r\nb,Ben,\r\n\r\n", ["Ada", "Ben"]),
    ],
    ids=["address", "named_total", "apostrophes", "trailing_commas"],
)
def test_usual_cells_are_no_mistakes(lines, names):
    assert [each.problem or json.loads(each.arguments)["name"] for each in rows(f"id,name\n{lines}")] == names


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_in_unicode_needs_no_option(encoding):
    [row] = rows(decode("id,name\na,Łódź\n".encode(encoding)))
    assert json.loads(row.arguments)["name"] == "Łódź"


# Streams.


def streamed(app, job):
    async def watch(run):
        return [each.value async for each in run.watch()]

    with app.test():
        run = job.start_sync()
        values = asyncio.run(watch(run))
        assert run.result_sync() == values
    return values


def traced(function):
    @functools.wraps(function)
    def wrapper(*arguments, **keywords):
        return function(*arguments, **keywords)

    return wrapper


@pytest.mark.parametrize("decorate", [traced, lambda function: function], ids=["wrapped", "plain"])
@pytest.mark.parametrize("hint", [Iterator[str], Generator[str], typing.Iterable[str]], ids=str)
def test_a_generator_has_any_usual_annotation_and_a_decorator(hint, decorate):
    def words():
        yield from ("a", "b")

    words.__annotations__["return"] = hint
    app = App("desk")
    assert streamed(app, app.job(decorate(words))) == ["a", "b"]


def test_an_answer_of_thousands_of_tokens_has_empty_ones():
    tokens = [None, "", *["word "] * 2_000]

    @(app := App("desk")).job
    async def answer() -> AsyncGenerator[str | None]:
        for token in tokens:
            yield token

    assert streamed(app, answer) == tokens


# Word indexes.


class Colour(StrEnum):
    RED = "red"


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (str | None, "red"),
        (Annotated[str, pydantic.Field(max_length=9)], "red"),
        (NewType("Name", str), "red"),
        (Colour, Colour.RED),
        (Literal["red", "green"], "red"),
        (list[Literal["red", "green"]], ["red"]),
        (set[str] | None, {"red"}),
        (tuple[str, ...], ("red",)),
    ],
    ids=str,
)
def test_a_field_of_any_kind_of_text_is_searched(hint, value):
    row = pydantic.create_model("Shirt", id=(int, ...), colour=(hint, ...))
    by_word = (shirts := (app := App("shop")).table(row)).index(words=["colour"])

    @app.query
    def search(text: str) -> int:
        return len([*shirts.all().matching(by_word, text)])

    with app.test() as test:
        test.put(shirts, row(id=1, colour=value))
        assert [search.call_sync(each) for each in ("Red", "green", "red, " * 500)] == [1, 0, 1]


def test_a_choice_of_numbers_has_no_words():
    shirts = App("shop").table(make_dataclass("Shirt", [("id", int), ("size", Literal["small", 38])]))
    with pytest.raises(AppUsageError, match="is neither"):
        shirts.index(words=["size"])


def test_the_words_of_comments_find_their_ticket():
    @dataclass
    class Comment:
        ticket: int
        number: int
        text: str

    tickets = (app := App("desk")).table(ticket := make_dataclass("Ticket", [("id", int)]))
    by_word = (comments := app.table(Comment, key=("ticket", "number"))).index(words=["text"])

    @app.query
    def search(text: str) -> list[int]:
        return [each.id for each in tickets.all().matching(by_word, text)]

    with app.test() as test:
        test.put(tickets, ticket(1), ticket(2))
        test.put(comments, Comment(2, 1, "printer"))
        assert search.call_sync("printer") == [2]


# The access folder.

OIDC = '[oidc]\nissuer = "https://id.example"\naudience = "shop"\n'


@pytest.mark.parametrize(
    ("roles", "granted"), [('"same"', ("client",)), ('{ "Büro" = ["operator"] }', ("operator",)), ("{}", ())]
)
def test_an_edited_folder_of_an_earlier_release_admits_a_clinician_s_token(tmp_path, monkeypatch, roles, granted):
    monkeypatch.setattr("time.time", lambda: 1_800_000_000)
    folder = AccessFolder(access_folder(tmp_path, f"# Geändert\n{OIDC}roles = {roles}", strict="true") / "node")
    claims = {"sub": "ada", "aud": "shop", "exp": 1_800_000_300, "roles": ["client", "Büro"], "patient": "7"}
    claims["scope"] = "openid launch/patient user/*.read"
    caller = holder_of({"typ": "at+jwt"}, claims, folder.settings.oidc).caller
    assert (tuple(caller.roles), dict(caller.only)) == (granted, {})


@pytest.mark.parametrize("settings", ["", f'{OIDC}roles = "same"\nonly_claims = {{ tenant = "organization" }}'])
def test_a_folder_stops_taking_tokens_or_reads_a_limit_from_another_claim(tmp_path, settings):
    folder = AccessFolder(access_folder(tmp_path, settings) / "node")
    assert missing_settings(folder, {"secured", "oidc.roles", "oidc.only_claims.tenant"}) == []
