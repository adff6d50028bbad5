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


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_an_address_may_have_lines_and_commas(end: str) -> None:
    address = "12 Quay St, Apt 4\nSalem, OR 97301"
    assert read(f'id,name,note{end}1,"{address}",x{end}') == [["1", address, "x"]]
    assert read(f'id, name, note{end}1, "Ada, x{end}2, Bo", y{end}') == [2]
    assert read('id,note\r\n1,"a\nb,c"\r\n') == [["1", "a\nb,c"]]


def test_spaces_may_align_cells_in_quotes() -> None:
    text = 'id,name,note\n"1" , "say ""a"" , b"  ,"x\ny" \n"2" ,"Bo" b,\n3,Cy,\n'
    assert read(text) == [["1", 'say "a" , b', "x\ny"], 4, CLEAN[2]]


def refused_lines(rows: str) -> list[list[str] | int]:
    return [each for each in read("id;name;note\n" + rows.replace("|", "\n")) if isinstance(each, int)]


@pytest.mark.parametrize(
    ("rows", "lines"),
    [
        ("a;;10,50|Ergebnis;;99|b;;1|Gesamtsumme:;100%;1,00 €", [3, 5]),
        ("a;;1.200|a;;950|a Total;;2.150|b;;7|Total b;;7", [4, 6]),
        ("a;x;1|;x Ergebnis;1|a;y;2|;y Ergebnis;2|a Ergebnis;;3", [3, 5, 6]),
        ("a;;0.33|a;;0.33|a;;0.33|a Total;;1.00", [5]),
        ("a;;100|b;;250|c;;75|;;425||", [5]),
        ("a;x;$1.50|b;x;($2.50)|c;x;$9.00|Yhteensä;;$8.00", [5]),
        ("a;x;1|" * 20_000 + "all;;20000", [20_002]),
    ],
    ids=lambda each: str(each)[:40],
)
def test_a_row_of_totals_is_known_by_its_label_or_its_sums(rows: str, lines: list[int]) -> None:
    assert refused_lines(rows) == lines


@pytest.mark.parametrize(
    "rows",
    [
        "Oil;;10.50|Oil Total;;7.00", "Gas;;7|Oil Total;;7", "Sum;Ting;7", "a;;1|b;;2|;;3", "a;;1|b;;2|c;;3|d;;6",
        "a;;1|b;;2|c;;3|;;7", "a;;0|b;;0|c;;0|;;0", "a;;1|b;;2|c;;3|;;6|e;;1", "a;x;1|b;x;2|c;x;3|d;y;6",
        "1;x;1|2;x;2|3;x;3|4;;6",
    ],
)  # fmt: skip
def test_a_record_that_resembles_totals_is_read(rows: str) -> None:
    assert refused_lines(rows) == []
