"""The most ordinary right program that comes near each guard of rows' hooks passes it."""

import itertools
from dataclasses import dataclass, field, make_dataclass
from typing import Any

import pydantic
import pytest

from ropewalk import App, Refuse
from tests.app.database.constraints.test_rules import running


@pytest.mark.parametrize("decorate", [dataclass, pydantic.dataclasses.dataclass], ids=["plain", "pydantic"])
def test_a_command_counts_down_a_field_whose_first_value_is_from_the_post_init(decorate):
    @decorate
    class Card:
        id: int
        visits: int
        left: int = field(init=False)
        spare: int = 0

        def __post_init__(self):
            self.left = self.spare = self.visits

    cards = (app := App("gym")).table(Card, derived=[])
    with running(app) as (test, run):
        run(lambda: cards.add(Card(1, 10)))
        for _ in range(3):
            run(lambda: setattr(cards[1], "left", cards[1].left - 1))
        run(lambda: setattr(cards[1], "visits", 20))
        test.restart()
        assert [(each.visits, each.left) for each in test.rows(cards)] == [(20, 7)]
        with pytest.raises(Refuse, match=r"`spare`.*init=False.*discards a command's value"):
            run(lambda: setattr(cards[1], "spare", 1))


def test_hooks_normalize_stamp_and_count_beside_a_derived_field():
    ticks = itertools.count()

    @dataclass
    class Post:
        id: int
        title: str
        tags: list[str]
        url: str = ""
        version: int = 0
        created: int = 0

        def __post_init__(self):
            self.created, self.version = next(ticks), self.version + 1
            self.url = f"/{self.id}/{self.title.lower()}"

    posts = (app := App("blog")).table(Post, derived=["url", "version"])
    with running(app) as (test, run):
        run(lambda: posts.add(Post(1, "One", [])))
        run(lambda: setattr(posts[1], "title", "Two"), lambda: posts[1].tags.append("new"))
        assert [(each.url, each.version, each.created) for each in test.rows(posts)] == [("/1/two", 2, 0)]


def test_an_item_is_appended_to_a_list_that_a_hook_keeps_sorted_in_an_untyped_field():
    row = make_dataclass("Box", [("id", int), ("content", Any)])
    boxes = (app := App("boxes")).table(row)
    with running(app) as (test, run):
        run(lambda: boxes.add(row(1, Labels(["b"]))))
        run(lambda: boxes[1].content.names.append("a"))
        assert sorted(test.rows(boxes)[0].content.names) == ["a", "b"]


@dataclass
class Labels:
    names: list[str]

    def __post_init__(self):
        self.names = sorted(each.strip() for each in self.names)
