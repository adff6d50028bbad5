"""Applies the edit that a page shows as a diff: `python page_edits.py FILE < DIFF`.

The diff has no line numbers. A line `@@` separates its hunks, each of which must match the file exactly once.
"""

import sys
from pathlib import Path


def edited(text: str, diff: str) -> str:
    for hunk in diff.split("@@\n"):
        lines = hunk.splitlines()
        before = "".join(f"{line[1:]}\n" for line in lines if not line.startswith("+"))
        after = "".join(f"{line[1:]}\n" for line in lines if not line.startswith("-"))
        if text.count(before) != 1:
            raise ValueError(f"The file has these lines {text.count(before)} times, and not once:\n{before}")
        text = text.replace(before, after)
    return text


if __name__ == "__main__":
    file = Path(sys.argv[1])
    file.write_text(edited(file.read_text(), sys.stdin.read()))
