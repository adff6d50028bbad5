"""Logs as earlier releases stored them: a file has each record in hexadecimal digits, with blank lines between."""

from pathlib import Path

from ropewalk.core.chain import Position
from ropewalk.core.codec import Stored, decode_record
from ropewalk.core.machine import Machine
from ropewalk.core.partition import Partition


def records_in(file: Path, *, machine_version_max: int) -> list[Stored]:
    return [
        decode_record(Position(number), bytes.fromhex("".join(text.split())), machine_version_max=machine_version_max)
        for number, text in enumerate(file.read_text().split("\n\n"), start=1)
    ]


def replay(file: Path, machine: Machine) -> None:
    """Apply all records. Raises Damaged if one comes to another result than the log has noted."""
    partition, records = Partition(machine), records_in(file, machine_version_max=machine.version)
    assert all(partition.admit(each) for each in records)
    for each in records:
        partition.apply(each)
