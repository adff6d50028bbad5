"""An import resumes its own run, asks about a file that repeats another, and loads rows that refer to each other."""

import tracemalloc
from contextlib import ExitStack

import msgspec
import pytest

from ropewalk.app.data_tools.cli import import_command
from ropewalk.app.data_tools.imports.row_files import Row
from ropewalk.app.data_tools.imports.runs import Intent, run_after
from ropewalk.app.data_tools.imports.spool import open_spool
from ropewalk.app.state_machine.execution.import_messages import EarlierRun, ImportRecord, ImportReply
from ropewalk.core.codec import checksum
from ropewalk.errors import Rejected
from tests.app.state_machine.repairs.store import DUE, Invoice
from tests.app.state_machine.repairs.test_command import served  # noqa: F401
from tests.support import patient_httpx as httpx

FLAGS = {"": Intent.UNKNOWN, "name": Intent.NAMED, "resume": Intent.RESUME, "again": Intent.AGAIN}


def sent_by(story):
    """Return the rows that each file's run applies, or ? if it asks.

    A letter is a row, which is refused if it is a capital. A run is interrupted at !. A day passes at /.
    A file has another name if that precedes a colon. The runs before ^ were those of release 0.9.0.
    """
    with ExitStack() as spools:
        return _sent_by(story, spools)


def _sent_by(story, spools):
    remembered, records, day, results = set(), {}, 0, []
    for number, word in enumerate(story.split()):
        if word == "^":
            records = {"": (msgspec.structs.replace(records[""][0], scope="", sample=[]), day)}
            continue
        if word == "/":
            remembered.clear()
            day += 1
            continue
        name, _, word = word.rpartition(":")
        file, _, flag = word.partition("--")
        scope = f"{name}.csv".encode()
        rows = spools.enter_context(open_spool(Row(1, identity=each.encode()) for each in file.replace("!", "")))
        aliases = [(bool(place), each) for place, each in enumerate(rows.aliases)]
        known = {each: (record, (day - saved) * 86_400) for each, (record, saved) in records.items()}
        others = [EarlierRun(place, *known[each]) for place, each in enumerate(aliases) if each in known]
        last = ImportReply(*known.get(name, ()), others=others)
        try:
            run = run_after(last, rows.keys_within, scope, remembered.intersection, FLAGS[flag])
        except Rejected:
            results.append("?")
            continue
        sent = ""
        for place, row in enumerate(file.partition("!")[0]):
            if row.isupper():
                run.note_refused(place)
            elif not run.is_done[place]:
                run.note_imported(key := run.key_at(place), is_repeat=key in remembered)
                sent += row * (key not in remembered)
                remembered.add(key)
        if not all(run.is_done) and ("!" not in file or not run.needs_last_record):
            record = msgspec.structs.replace(run.record(has_ended="!" not in file), time_ns=number)
            records |= dict.fromkeys([name, *aliases], (record, day))
        results.append(sent or "-")
    return " ".join(results)


@pytest.mark.parametrize(
    ("story", "sent"),
    [
        ("ab ab abc xy", "ab - c xy"),
        ("aBcD abc abc", "ac b -"),
        ("ab ^ ab ^ abc ^ xy", "ab - c xy"),
        ("ab ^ / ab xb ab--resume", "ab ? ? -"),
        ("aBc ca", "ac -"),
        ("aB!cd abcd", "a bcd"),
        ("a b a a--again a", "a b ? a -"),
        ("a b ba", "a b ?"),
        ("ab ba xb xb--resume xb", "ab ? ? x -"),
        ("ab--name xb--name", "ab x"),
        ("aBc xBc", "ac ?"),
        ("ab a!b--again ab--again ab--again", "ab a b ab"),
        ("ab / ab ab--name ab--resume ab--again", "ab ? ? - ab"),
        ("ab / abc xy", "ab ? xy"),
        ("abc / xbc xbc--resume xbc", "abc ? x -"),
        ("ab / xy / ab ab--resume", "ab xy ? -"),
        ("ab 1:ab 1:ba 1:ab--name 1:ab--resume 1:ab--again", "ab ? ? ? - ab"),
        ("ab / 1:ab 1:ba--resume", "ab ? -"),
        ("ab 1:abc 1:abc--resume 1:abcd", "ab ? c d"),
        ("Abc / 1:abc 1:abc--resume", "bc ? a"),
        ("a!bc 1:abc 1:abc--resume", "a ? bc"),
        ("abc 1:axc 2:xb", "abc axc xb"),
        ("abc 1:ab abcd", "abc ab d"),
        ("AB 1:AB 2:ab", "- - ab"),
        ("ab / abc--resume", "ab c"),
        ("aBc / abc abc", "ac b -"),
        ("aBcD / abc!d abcd", "ac b d"),
        ("aBc / ac ac--again", "ac ? ac"),
        ("a!b / ab b", "a ? b"),
    ],
)
def test_a_file_continues_a_run_or_is_new_or_needs_a_flag(story, sent):
    assert sent_by(story) == sent


def test_a_large_edited_file_is_recognized_after_a_day():
    rows = "".join(map(chr, range(0x4E00, 0x4E00 + 1_000)))
    edited = rows[:500] + rows[510:]
    assert sent_by(f"{rows} / {edited} {edited}--resume 1:{edited}").split() == [rows, "?", "?", "?"]


def test_keys_count_equal_rows_and_take_little_memory():
    def peak(count):
        tracemalloc.start()
        try:
            with open_spool(Row(1, identity=b"%d" % (each % 1_500)) for each in range(count)) as rows:
                keys = rows.keys_within(b"scope")
                run_after(ImportReply(), lambda _: keys, b"scope", lambda _: set(), Intent.UNKNOWN)
                assert [keys[7], keys[3_007]] == [f"{checksum(b'scope', b'7').hex()}.{nth}" for nth in (1, 3)]
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    # The first run also fills the caches of the interpreter.
    _, small, large = map(peak, (4_000, 4_000, 14_000))
    assert large - small < 10_000 * 12


def test_a_stored_record_is_read():
    of_0_9_0 = b"\x83\xa4salt\xa2.1\xa4rows\x02\xa9has_ended\xc3"
    assert msgspec.msgpack.decode(of_0_9_0, type=ImportRecord) == ImportRecord(".1", 2, has_ended=True)
    with_sample = b"\x82\xa5scope\xa2ab\xa6sample\x91\x07"
    assert msgspec.msgpack.decode(with_sample, type=ImportRecord) == ImportRecord(scope="ab", sample=[7])


def test_a_table_that_refers_to_itself_loads_its_export_and_what_sql_prints(served, tmp_path):  # noqa: F811
    def load(file, *options):
        cli("repair", "Invoice", "--select", "select id from Invoice", "--delete", "--reason", "a test", "--yes")
        assert "Imported 150 rows." in cli("import", "load", file, *options)
        assert served.all_invoices.call_sync() == rows

    cli, parents = served.cli, [*range(1, 140), None, 141, 142, 140, 143, 145, 144, 140, 0, 1, 2]
    served.bill.call_sync(rows := [Invoice(id_, 0, parent) for id_, parent in enumerate(parents)])
    cli("export", "--format", "csv", "--output", tmp_path / "out")
    load(tmp_path / "out/Invoice.csv")
    assert "Skipped 150" in cli("import", "load", tmp_path / "out/Invoice.csv")
    (file := tmp_path / "rows").write_text(cli("sql", "--json", "select * from Invoice"))
    load(file, "--again")
    file.write_text(cli("sql", "--csv", "--raw", "select * from Invoice"))
    load(file, "--dialect", "postgresql", "--again")
    file.write_text("id,parent,payer\n200,201,\n201,200,7\n")
    assert "Refused 2" in cli("import", "load", file, code=1)
    file.write_text("id,due\n200,2027-01-05 08:00\n201,2027-10-31 02:30\n")
    assert "--timezone" in cli("import", "load", file, code=1)
    assert "line 3: `due`" in cli("import", "load", file, "--timezone", "Europe/Berlin", code=1)
    assert served.all_invoices.call_sync()[150:] == [Invoice(200, due=DUE)]


def test_the_counts_are_true_after_an_interruption_and_a_lost_response(served, tmp_path, monkeypatch):  # noqa: F811
    def send(transport, request):
        (response := original(transport, request)).read()
        fault = next(faults, None) if (request.method, request.url.path) == ("POST", "/commands") else None
        if isinstance(fault, BaseException):
            raise fault
        return httpx.Response(fault) if fault else response

    original, lost = httpx.HTTPTransport.handle_request, httpx.ReadTimeout("No response")
    # A 503 means that nothing happened, so the rows that its retry finds are another run's.
    faults = iter([None, KeyboardInterrupt(), None, 504, None, lost, None, 504, None, 503])
    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", send)
    (file := tmp_path / "new.csv").write_text("id\n" + "".join(f"{each}\n" for each in range(200, 710)))
    assert "importing 250 rows, and perhaps up to 250 more" in served.cli("import", "load", file, code=130)
    assert "Imported 10 rows. Skipped 500 " in served.cli("import", "load", file)
    assert len(served.all_invoices.call_sync()) == 150 + 510
    file.write_text("id\n800\n")
    assert "Imported 1 row." in served.cli("import", "load", file)
    file.write_text("id\n801\n")
    assert "Imported 0 rows. Skipped 1 " in served.cli("import", "load", file)


def test_a_file_takes_effect_once_under_any_name_and_on_any_day(served, tmp_path, monkeypatch):  # noqa: F811
    for name in "weekly.csv", "weekly (1).csv":
        (file := tmp_path / name).write_text("count\n2\n")
    assert "Imported 1 row." in served.cli("import", "register", file)
    assert "--again" in served.cli("import", "register", tmp_path / "weekly.csv", code=1)
    # As after a day, the app remembers no row.
    monkeypatch.setattr(import_command._Import, "_find", lambda *_: set())
    assert "--again" in served.cli("import", "register", file, code=1)
    assert "Skipped 1 " in served.cli("import", "register", tmp_path / "weekly.csv", "--resume")
    assert "Imported 1 row." in served.cli("import", "register", file, "--again")


def test_only_one_of_two_imports_that_begin_together_applies_the_file(served, tmp_path, monkeypatch):  # noqa: F811
    def send(run, progress):
        monkeypatch.setattr(import_command._Import, "send", original)
        assert "Imported 1 row." in served.cli("import", "register", file, "--name", "copy")
        original(run, progress)

    original = import_command._Import.send
    monkeypatch.setattr(import_command._Import, "send", send)
    (file := tmp_path / "weekly.csv").write_text("count\n2\n")
    assert "has just begun" in served.cli("import", "register", file, code=1)
