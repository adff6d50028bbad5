"""The most ordinary right program that comes near each guard of `app.test` passes it."""

import mimetypes
import os
from dataclasses import make_dataclass, replace
from datetime import timedelta

import pytest

from ropewalk import App
from ropewalk.app import AppUsageError
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.errors import Bug
from tests.app.database.constraints.test_rules import running


def test_a_command_reads_a_regular_file_in_a_test_but_opens_no_other(tmp_path):
    (template := tmp_path / "mail.txt").write_text("Dear {}")
    os.mkfifo(pipe := tmp_path / "pipe")
    with running(App("mail")) as (_, run):
        for _ in range(2):
            assert run(template.read_text) == "Dear {}"
        assert run(lambda: mimetypes.MimeTypes([template]).guess_type("van.jpg")[0]) == "image/jpeg"
        with pytest.raises(FileNotFoundError):
            run((tmp_path / "missing").read_text)
        for opening in lambda: template.open("r+"), lambda: os.open(template, os.O_WRONLY), pipe.read_text:
            with pytest.raises(AppUsageError, match="must not use files"):
                run(opening)
    template.write_text("")


def test_a_test_checks_the_indexes_of_a_large_table_less_often_and_at_its_end(monkeypatch):
    checks, shift, check = [], [0], AppMachine.check
    monkeypatch.setattr(AppMachine, "check", lambda machine: checks.append(check(machine)))
    row = make_dataclass("Seat", [("id", int), ("taken", timedelta)])
    seats = (app := App("hall")).table(row)
    seats.index(name="impure", key=lambda seat: seat.id + shift[0])

    def main():
        with running(app) as (test, run):
            test.put(seats, *(row(each, timedelta(0)) for each in range(1_000)))
            checks.clear()
            for _ in range(40):
                run(lambda: seats.put(replace(seats[0], taken=seats[0].taken + timedelta(1))))
            assert 0 < len(checks) < 5
            shift[0] = 1

    with pytest.raises(Bug, match="an index agrees with its rows"):
        main()
