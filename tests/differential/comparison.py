"""The histories of release 0.9.0, and their comparison with the checkout's."""

import json
import os
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile, zip_longest
from operator import eq
from pathlib import Path

from benchmarks.harness.commits import PREVIOUS, ROOT, installed, select_todays_rules

CONTEXT_CHARS = 400


def released_histories(seeds: Sequence[int], calls: int) -> Iterator[list[str]]:
    """Run histories on the release's source, with its own Python and libraries."""
    tree, python = installed(PREVIOUS)
    select_todays_rules(tree)
    command = [python, "-m", "tests.differential.histories", *map(str, (calls, *seeds))]
    env = os.environ | {"PYTHONPATH": str(ROOT)}
    with subprocess.Popen(command, cwd=tree, env=env, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert tree.samefile(Path(process.stdout.readline().strip())), "It has imported another source."
        yield from map(json.loads, process.stdout)
    assert process.returncode == 0


def first_difference(released: Iterable[str], current: Iterable[str]) -> str:
    """Describe the first line in which two histories differ, or return an empty text."""
    for old, new in zip_longest(released, list(current), fillvalue="the end"):
        if old != new:
            at = len([*takewhile(bool, map(eq, old, new))])
            around = slice(max(0, at - CONTEXT_CHARS), at + CONTEXT_CHARS)
            return f"{old[:60]}…\n  0.9.0: {old[around]}\n  now:   {new[around]}"
    return ""
