"""A mirror's reports to its app: see `execution.mirror_reports`.

A thread sends them, since one copy can take an hour.

Checked by: tests/app/data_tools/sql/test_reports.py
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from threading import Event, Thread
from typing import Final

import click

from ropewalk.app.data_tools.sql.addresses import id_and_name
from ropewalk.app.state_machine.execution.mirror_reports import (
    REPORT_INTERVAL_S,
    REPORTS_PATH,
    MirrorCondition,
    MirrorReport,
)
from ropewalk.cli_toolkit.client import Refusal, WrongService, json_with, open_command_client

_ANSWER_S: Final = 5.0


class MirrorReporter:
    """The reports of the mirror at `to`. Without a `condition` it sends none: another mirror may be writing there."""

    def __init__(self, url: str, app: str | None, to: str, *, follows: bool) -> None:
        self._url, self._follows = url, follows
        self._id, self._name = id_and_name(to)
        self.app = app
        self.condition: MirrorCondition | None = None
        self._is_due, self._has_ended = Event(), False

    def note(self, condition: MirrorCondition | None) -> None:
        """Report a condition from now on."""
        if condition is not self.condition:
            self.condition = condition
            self._is_due.set()

    def send(self, condition: MirrorCondition, *, repeats: bool = False) -> bool:
        """Send one report, and return True if the app knew this mirror. Raises ClickException."""
        report, receipt = MirrorReport(self._id, self._name, condition, repeats), json_with(known=bool)
        with open_command_client(self._url) as client:
            try:
                return bool(client.post(REPORTS_PATH, report, receipt, within_s=_ANSWER_S)["known"])
            except Refusal, WrongService:
                if not self.app:
                    raise
            # The URL may be that of a node with several services.
            return bool(client.post(f"/{self.app}{REPORTS_PATH}", report, receipt, within_s=_ANSWER_S)["known"])

    @contextmanager
    def running(self) -> Iterator[None]:
        """Report while a mirror follows its app in the block, and at its end."""
        thread = Thread(target=self._repeat, daemon=True)
        thread.start()
        try:
            yield
        finally:
            self._has_ended = True
            self._is_due.set()
            thread.join(_ANSWER_S)
            if self._follows and self.condition not in (None, MirrorCondition.FAILED):
                self.condition = MirrorCondition.STOPPED
            self._try(repeats=False)

    def _repeat(self) -> None:
        while self._follows and not self._has_ended:
            self._try(repeats=True)
            self._is_due.wait(REPORT_INTERVAL_S)
            self._is_due.clear()

    def _try(self, *, repeats: bool) -> None:
        # The app may be down.
        with suppress(click.ClickException):
            if condition := self.condition:
                self.send(condition, repeats=repeats)
