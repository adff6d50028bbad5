"""Refuses a start on data that is not from one moment: a partition that was restored alone, or a lost service.

The evidence is the numbers of the messages between partitions, and the stamps of `ropewalk.storage.start_stamps`.

Not given:  a check of shared logs, which other nodes extend while they are read.
Checked by: tests/runtime/test_older_partitions.py
"""

import logging
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from ropewalk.core.mailbox import MailCounts
from ropewalk.core.partitioning import log_name
from ropewalk.errors import Damaged
from ropewalk.runtime.service import Service
from ropewalk.storage.start_stamps import lost_services, missed_starts, older_among

LOG = logging.getLogger("ropewalk")

_ACCEPT: Final = "ROPEWALK_ACCEPT_LOSS"


def check_folder(folder: Path, services: Sequence[Service]) -> None:
    """Raise Damaged if a service's data has vanished, or if only a part of it is from an older copy."""
    lost, missed = lost_services(folder), missed_starts(folder)
    for service in services:
        names = {each.name for each in service.together()}
        older = ", ".join(log_name(*place) for place in older_among(missed, names))
        if service.name in lost:
            _refuse(f"{service.name} has run in {folder}, but its log is missing.", "start without its data")
        elif older:
            problem = f"The data of {older} is older than the other partitions: it is from before the last start."
            _refuse(problem, "go on without the later writes")
        elif any(count for (name, _), count in missed.items() if name in names):
            LOG.warning("The data of %s is a copy from before its last start in %s.", service.name, folder)


def check_messages(counts: Mapping[str, MailCounts]) -> None:
    """Raise Damaged if a partition has forgotten messages that another remembers."""
    if (first := next(forgotten_messages(counts), None)) is not None:
        problem = f"The data of {first[0]} is older than the other partitions: {first[1]}."
        _refuse(problem, "start anyway, although new messages between them will be lost or stuck")


def forgotten_messages(counts: Mapping[str, MailCounts]) -> Iterator[tuple[str, str]]:
    """Yield each log that is older than another, with the evidence."""
    for log, mail in counts.items():
        for sender, accepted in mail.accepted.items():
            if sender in counts and (sent := counts[sender].sent.get(log, 0)) < accepted:
                yield sender, f"it has sent {sent} messages to {log}, which has received {accepted}"
        for receiver, settled in mail.settled.items():
            if receiver in counts and (accepted := counts[receiver].accepted.get(log, 0)) < settled:
                yield receiver, f"it has received {accepted} messages from {log}, which has delivered {settled}"


def _refuse(problem: str, alternative: str) -> None:
    if os.environ.get(_ACCEPT) != "1":
        raise Damaged(f"{problem} Restore the whole folder from one backup. To {alternative}, set {_ACCEPT}=1.")
    LOG.warning("%s Starting, since %s is set.", problem, _ACCEPT)
