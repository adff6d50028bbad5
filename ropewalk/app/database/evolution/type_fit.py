"""The comparison of two releases' types without a value: can one read all that the other may write?

Not given:  validators, constraints and None, which a stamp doesn't have. A migration's function is trusted.
Checked by: tests/app/data_tools/test_overlap_report.py
"""

from collections.abc import Sequence

from ropewalk.app.database.evolution.chain import Migration
from ropewalk.app.database.evolution.shapes import ANY, ARGUMENTS, Kind, Shape, name_of
from ropewalk.app.database.evolution.stamps import Stamp


class TypeFit:
    """A type as it is `written`, and as it is `read` after some `migrations`, which may target its `function`.

    With `keeps_all`, the reader must have every field of the writer.
    """

    def __init__(
        self,
        written: Stamp,
        read: Stamp,
        migrations: Sequence[Migration] = (),
        *,
        function: str = "",
        keeps_all: bool = False,
    ) -> None:
        self._written = written
        self._read = read
        self._migrations = migrations
        self._function = function
        self._keeps_all = keeps_all
        self._compared: dict[tuple[str, str], str] = {}
        """The result for each pair of classes. It is empty while they are compared, which ends a recursive type."""

    def misfit(self) -> str:
        """Return the path of a part that may not fit, such as "order.total", or an empty text."""
        root = self._read.root
        return self._of_kinds(self._written.root, root, "" if root == ARGUMENTS else "result")

    def _of_kinds(self, written: Kind, read: Kind, path: str) -> str:
        if written in (None, ANY) or read in (None, ANY):
            return ""
        match written, read:
            case ["union", *members], _:
                return max(self._of_kinds(each, read, path) for each in members)
            case _, ["union", *members]:
                return min(self._of_kinds(written, each, path) for each in members)
            case ["literal", *values], ["literal", *allowed]:
                fits = all(each in allowed for each in values)
            case ["literal", *values], _:
                fits = all(type(each).__name__ == read for each in values)
            case [collection, *items], [other, *others] if collection == other and len(items) == len(others):
                pairs = zip(items, others, strict=True)
                return max((self._of_kinds(before, after, path) for before, after in pairs), default="")
            case str(), str() if written in self._written.shapes and read in self._read.shapes:
                if (written, read) not in self._compared:
                    self._compared[written, read] = ""
                    self._compared[written, read] = self._of_classes(written, self._read.shapes[read], path)
                return self._compared[written, read]
            case _:
                fits = written == read or (written, read) == ("int", "float")
        return "" if fits else path

    def _of_classes(self, key: str, read: Shape, path: str) -> str:
        written = self._written.shapes[key]
        names = {name_of(key) or self._function, *written.bases}
        fields, members = written.fields, written.members
        for each in self._migrations:
            if each.target not in names:
                continue
            if each.convert and each.changes is None:
                return ""
            names.add(each.name or each.target)
            fields = {each.renamed.get(name, name): fields[name] for name in fields if name not in each.dropped}
            fields |= dict.fromkeys(each.changes or ())
            members = {each.renamed.get(name, name): value for name, value in members.items()}
        if any(name not in read.members and value not in read.members.values() for name, value in members.items()):
            return path
        fields = {name if name in read.fields else read.aliases.get(name, name): fields[name] for name in fields}
        for name in fields | read.fields:
            inside = f"{path}.{name}".removeprefix(".")
            if name not in fields:
                if name not in (*read.defaults, *read.optional):
                    return inside
            elif name not in read.fields:
                if self._keeps_all:
                    return inside
            elif misfit := self._of_kinds(fields[name], read.fields[name], inside):
                return misfit
        return ""
