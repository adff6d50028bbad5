"""The checksums of commands are those that 0.8.0 stored, and what commands share is read only once."""

from dataclasses import dataclass
from functools import partial

from ropewalk import App
from ropewalk.app.database.rows.functions.behaviors import behavior_of, checksums_of


@dataclass(frozen=True)
class Zone:
    name: str


class Parcel:
    kinds = ()

    @property
    def price(self):
        return rounded(3)


class Letter(Parcel):
    kinds = (Parcel, ("flat", 1))


Parcel.kinds = (Letter,)
POSTCODES = frozenset(("10115", "20095", 7, ("a", None), Zone("north")))
SETTINGS = {"mutable": 1}


def rounded(cents, step=5):
    return cents // step * step if cents >= 0 else -rounded(-cents)


RULES = frozenset((("round", rounded), ("post", POSTCODES)))
TENS = partial(rounded, step=10)


def book(postcode):
    return postcode in POSTCODES and rounded(7) and SETTINGS


def quote(cents):
    return TENS(cents), rounded(cents), POSTCODES


def kinds():
    return Parcel.kinds, Parcel.price, book


def rules():
    return RULES


def test_checksums_are_those_of_earlier_releases_whatever_was_read_before():
    functions = {each.__name__: each for each in (book, quote, kinds, rules)}
    stored = {
        "book": "6818722cd8e7dbfd293dd176e76847fa",
        "quote": "dae8ae8512069020fc2a533d1dd39c4f",
        "kinds": "007bb17ea0b1798e5af64a1012b7ca0c",
        "rules": "a39b8eeb47fd02140341057b3dfdd243",
    }
    assert checksums_of(functions) == checksums_of(dict(reversed(functions.items()))) == stored
    assert {name: behavior_of([each], with_mutable=False).checksum for name, each in functions.items()} == stored


def test_a_start_reads_a_shared_constant_equally_often_for_any_number_of_commands():
    def reads_with(commands):
        reads = []

        class Postcode(str):
            __slots__ = ()

            def __repr__(self):
                reads.append(self)
                return "Postcode"

        app, served = App("carrier"), frozenset(map(Postcode, "123"))
        for number in range(commands):

            @app.command(name=f"book_{number}")
            def is_served(postcode: str) -> bool:
                return postcode in served

        with app.test():
            assert is_served.call_sync("2")
        return len(reads)

    assert 0 < reads_with(1) == reads_with(20)
