"""Workload files: what is read, and what an error says."""

import pytest

from ropewalk.advice.workload import NUMBERS, Workload
from ropewalk.advice.workload_file import BYTES_MAX, BadWorkload, read_workload, to_toml

GOOD = """name = "Seats"
writes_per_s = 1200
needs = []
operations = [
  { name = "reserve", checks = true, harm = "money" },
  { name = "look" },
]
"""


def read(text: str) -> Workload:
    return read_workload(text.encode(), name="file")


def test_a_file_is_read_and_what_is_missing_is_assumed() -> None:
    workload = read(GOOD)
    assert (workload.name, workload.writes_per_s, workload.reads_per_s) == ("Seats", 1200, 1200)
    assert [each.name for each in workload.operations] == ["reserve", "look"]
    assert set(workload.assumed) == {*NUMBERS, "harm"} - {"writes_per_s"}


def test_a_mark_at_the_begin_and_windows_line_ends_change_nothing() -> None:
    assert read("\ufeff" + GOOD.replace("\n", "\r\n")) == read(GOOD)


def test_operations_may_be_tables_and_the_file_gives_the_name() -> None:
    workload = read('[[operations]]\nname = "a"\n[[operations]]\nname = "b"\n')
    assert (workload.name, len(workload.operations)) == ("file", 2)


@pytest.mark.parametrize(
    ("old", "new", "line", "says"),
    [
        ("writes_per_s", "write_per_s", 2, 'no key "write_per_s". Did you mean writes_per_s? Allowed: name, '),
        ("1200", "-1", 2, "writes_per_s is -1. Use a number, 0 or more, or a rate"),
        ("1200", '"many"', 2, 'writes_per_s is "many". Use a number, 0 or more'),
        ("1200", "nan", 2, "writes_per_s is NaN."),
        ("1200", "inf", 2, "writes_per_s is Infinity."),
        ("1200", "true", 2, "writes_per_s is true."),
        ("1200", "1" + "0" * 400, 2, "writes_per_s is 1000"),
        ("1200", "1\nwrite_regions = 1.5", 3, "write_regions is 1.5. Use a whole number from 1 to 1,000."),
        ("1200", "1\nserver_used = 80", 3, "server_used is 80. Use a number from 0 to 1, or a percentage"),
        ("1200", "1\nshop.size = 3", 3, 'no key "shop"'),
        ("[]", '["place",\n"cloud"]', 4, 'needs is "cloud". Use "place", "hardware" or "settings".'),
        ("[]", '"place"', 3, "needs is"),
        ("Seats", "", 1, 'name is "". Use text'),
        ('"look"', '"look", harm = "big"', 6, 'harm is "big". Use "none", "annoyance", "money", "safety" or "law".'),
        ('"look"', '"look", own = 1', 6, "own is 1. Use true or false."),
        ('"look"', '"look", checked = true', 6, "Did you mean checks?"),
        ('name = "look"', "own = true", 6, "An operation has no name."),
        ('{ name = "look" }', "7", 6, "7 is no operation."),
        ("[]", '[]\n"a b" = [1,\n2]', 4, 'no key "a b"'),
    ],
)
def test_an_error_names_the_line_the_key_and_what_is_allowed(old: str, new: str, line: int, says: str) -> None:
    with pytest.raises(BadWorkload) as error:
        read(GOOD.replace(old, new, 1))
    assert str(error.value).startswith(f"line {line}: ")
    assert says in str(error.value)


@pytest.mark.parametrize("text", ["", 'name = "x"', "operations = []"])
def test_a_file_without_operations_is_refused(text: str) -> None:
    with pytest.raises(BadWorkload, match="operations: There are none"):
        read(text)


def test_what_is_no_toml_no_text_or_too_long_is_refused() -> None:
    with pytest.raises(BadWorkload, match=r"not valid TOML: .* line 2"):
        read("a = 1\nb = \n")
    with pytest.raises(BadWorkload, match="not valid TOML"):
        read("a = " + "[" * 10_000)
    with pytest.raises(BadWorkload, match=r"line 2: .*UTF-8"):
        read_workload(b"# a\n# \xff", name="x")
    with pytest.raises(BadWorkload, match="Use at most"):
        read_workload(b"#" * (BYTES_MAX + 1), name="x")


@pytest.mark.parametrize(
    ("old", "new", "line", "says"),
    [
        (
            "1200",
            "many",
            2,
            "writes_per_s = many is not valid TOML: .* Use a number, 0 or more, .* in quotes",
        ),
        ("1200", "1,200", 2, "writes_per_s = 1,200 is .* Use a number, 0 or more, .* with commas or units in quotes"),
        ("1200", "1\nserver_used = 40%", 3, "server_used = 40% is .* Use a number from 0 to 1, .* in quotes"),
        ("= 1200", "=\u00a01200", 2, "no-break space"),
        ('"Seats"', "Seats", 1, "Use text in quotes"),
        ("true", "yes", 5, "Use true or false"),
        ('"money"', "money", 5, 'Use "none", "annoyance", "money", "safety" or "law"'),
        ("[]", "[place]", 3, 'Use "place", "hardware" or "settings"'),
    ],
)
def test_a_value_that_toml_does_not_know_is_named_with_what_is_allowed(
    old: str, new: str, line: int, says: str
) -> None:
    with pytest.raises(BadWorkload, match=f"^line {line}: .*{says}"):
        read(GOOD.replace(old, new, 1))


@pytest.mark.parametrize(
    ("old", "new", "line", "says"),
    [
        ("1200", "1\nwrites_per_s = 2", 3, "writes_per_s is given a second time. Use each key once."),
        ("1200", "1\nwrites_per_s = 2 # again\nx = 40%", 3, "writes_per_s is given"),
        ("1200", '1\n"writes_per_s" = 2', 3, "writes_per_s is given"),
        ("1200", '1\nname = "x = 2"', 3, "name is given"),
        ('"look"', '"look", own = true, own = true', 6, "own is given"),
        ("operations", 'needs = [\n"place"]\noperations', 4, "needs is given"),
        ("operations", "[operations]\n[operations]\nx", 5, "operations is given"),
        ("\n]\n", "\n]\nwrites_per_s = 2", 8, "writes_per_s is given"),
        (
            "\n]\n",
            '\n]\n[[operations]]\nname = "a"',
            8,
            "operations is given a second time. Use one list, or [[operations]] above each.",
        ),
    ],
)
def test_a_key_that_is_there_twice_is_named(old: str, new: str, line: int, says: str) -> None:
    with pytest.raises(BadWorkload) as error:
        read(GOOD.replace(old, new, 1))
    assert str(error.value).startswith(f"line {line}: {says}")


def test_a_fault_at_the_end_has_its_line_too() -> None:
    with pytest.raises(BadWorkload, match=r"^line 2: needs = \[ is not valid TOML"):
        read("writes_per_s = 3\nneeds = [")


def test_saved_answers_are_read_again() -> None:
    answers = {"name": 'a "b"\n#', "writes_per_s": 3, "needs": ["place"], "operations": [{"name": "]", "own": True}]}
    workload = read(to_toml(answers))
    assert (workload.name, workload.writes_per_s, workload.needs) == ('a "b"\n#', 3, ("place",))
    assert (workload.operations[0].name, workload.operations[0].own) == ("]", True)
