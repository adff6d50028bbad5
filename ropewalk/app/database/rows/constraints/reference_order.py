"""The order in which rows that refer to each other can be written or deleted.

Checked by: tests/app/state_machine/repairs/test_cascades.py, tests/app/data_tools/test_import_runs.py
"""

from collections.abc import Callable, Iterator


def components(root: int, next_after: Callable[[int, int], int | None]) -> Iterator[list[int]]:
    """Yield the strongly connected components that a row leads to, its own last, by Gabow's path-based search.

    `next_after` returns a row's lowest neighbour above a number, leaving out the rows that were yielded.
    """
    path, places, boundaries = [(root, -1)], {root: 0}, [0]
    while path:
        row, after = path.pop()
        if (neighbour := next_after(row, after)) is not None:
            path.append((row, neighbour))
            if neighbour not in places:
                boundaries.append(places.setdefault(neighbour, len(places)))
                path.append((neighbour, -1))
            while boundaries[-1] > places[neighbour]:
                boundaries.pop()
        elif boundaries[-1] == places[row]:
            yield [places.popitem()[0] for _ in range(len(places) - boundaries.pop())]
