"""Each row of a CSV file has its cells in their columns, or is refused by its line."""

import io

import pytest

from ropewalk.text import CsvTable

CLEAN = [["1", "Ada", ""], ["2", '27" monitor', "x"], ["3", "Cy", ""]]


def read(text: str) -> list[list[str] | int]:
    """Return the cells of each row, or the line of a refused one."""
    table = CsvTable(io.StringIO(text, newline=""), lambda names: len({"id", "name", "note"} & {*names}))
    return [row.line if row.problem else row.cells for row in table.rows() if row.cells or row.problem]


@pytest.mark.parametrize(
    "text",
    [
        'id,name,note\n1,Ada,\n2,27" monitor,x\n3,Cy,',
        'Members, May\r\n\r\nid;name;note\r\n1;Ada;\r\n;;\r\n2;"27"" monitor";x\r\n# more\r\n3;Cy;\r\n',
        'id\tname\tnote\r1\t Ada\u00a0\t\r2\t27" monitor\tx\r\ufeffid\tname\tnote\r3\t"Cy "\t\r',
        'id,name,note\n1,Ada,,\n2,27" monitor,x,\n3,Cy,,\n',
        'id|name|note\n1|Ada\n2|27" monitor|x\n3|Cy\n',
    ],
)
def test_a_file_is_read_as_people_save_it(text: str) -> None:
    assert read(text) == CLEAN


@pytest.mark.parametrize(
    "row", ["9,Smith, Jo,", "9,Jo", "9,Jo,a,b", '9,"Jo"x,', '9,"Jo,', "Total,,$1 200.50", "TOTAL (2 rows),3.00,EUR"]
)
def test_a_damaged_row_is_refused_and_the_others_are_read(row: str) -> None:
    assert read(f'id,name,note\n1,Ada,\n{row}\n2,27" monitor,x\n3,Cy,\n') == [CLEAN[0], 3, *CLEAN[1:]]


def test_no_row_of_joined_files_is_shifted_or_taken_for_a_title() -> None:
    assert read("id,name\n1,Ada\nname,id\nBo,2\nID,Name\n3,Cy\n") == [["1", "Ada"], 4, ["3", "Cy"]]
    assert read("id,name\n1,Ada\n2,Bo\nid,name,note\n3,Cy,x\n") == [["1", "Ada"], ["2", "Bo"], 4, 5]


def test_a_stray_quote_joins_no_rows_but_a_text_may_have_lines() -> None:
    assert read('id,name,note\n1,"Ada,\n2,monitor 27",x\n3,Cy,\n') == [2, CLEAN[2]]
    assert read('id,name,note\n1,"Ada\n1, Elm St\nYork",\n') == [["1", "Ada\n1, Elm St\nYork", ""]]


def test_the_lines_of_a_text_with_wrong_quotes_are_no_rows() -> None:
    assert read('id,name,note\n1,"Ada\na, b, c\nsays "hi",\n3,Cy,\n') == [2, CLEAN[2]]
