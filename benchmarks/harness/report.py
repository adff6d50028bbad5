"""All results of a run, with the ratios to its yardsticks."""

from collections.abc import Mapping

import msgspec

from benchmarks.harness.children import Failure
from benchmarks.harness.environment import Environment
from benchmarks.measures import Measure, Point, Result


class Report(msgspec.Struct, frozen=True):
    """What a run found so far."""

    environment: Environment
    measures: list[Measure] = []
    points: list[Point] = []
    failures: Mapping[str, str] = {}

    def with_row(self, name: str, result: Result | Failure, *, commit: str = "", took_s: float = 0.0) -> Report:
        """This and one more row."""
        match result:
            case Failure(reason):
                return msgspec.structs.replace(self, failures={**self.failures, name: reason})
            case Result(measures, points):
                measures = [msgspec.structs.replace(each, row=name, commit=commit, row_s=took_s) for each in measures]
                return msgspec.structs.replace(self, measures=self.measures + measures, points=self.points + points)

    @property
    def rows(self) -> set[str]:
        """The names of the rows that have been measured."""
        return {each.row for each in self.measures}

    def ratios(self, measure: Measure) -> dict[str, float]:
        """How a measure compares with each of its yardsticks that was measured in this run."""
        values = {each.name: each.value for each in self.measures}
        return {name: done / values[name] for name, done in measure.against.items() if name in values}


def to_checkpoint(report: Report) -> bytes:
    """Serialize a report for `resumed`."""
    return msgspec.msgpack.encode(report, enc_hook=float)  # Some values are NumPy's numbers.


def resumed(checkpoint: bytes, environment: Environment) -> Report:
    """Return the measured rows of an interrupted run. Raises ValueError if it ran in another environment."""
    report = msgspec.msgpack.decode(checkpoint, type=Report)
    if msgspec.structs.replace(report.environment, load_before=environment.load_before) != environment:
        raise ValueError(f"The interrupted run was on another machine: {report.environment.line()}.")
    return msgspec.structs.replace(report, failures={})


class _Line(msgspec.Struct, frozen=True, omit_defaults=True):
    """A measure as it stands in the file."""

    name: str
    unit: str
    value: float
    must: float | None
    aim: float | None
    limits_are: str
    must_is_kept: bool
    ratios: Mapping[str, float]
    details: Mapping[str, float]
    note: str
    row: str
    commit: str = ""
    row_s: float = 0.0


def to_json(report: Report) -> bytes:
    """The report for a program, and for a reader of differences: indented, numbers of four digits."""
    lines = [_line(report, measure) for measure in report.measures]
    content = {
        "environment": report.environment,
        "measures": lines,
        "points": _points(report),
        "failures": report.failures,
    }
    return _formatted(content)


def _points(report: Report) -> list[Point]:
    return [
        msgspec.structs.replace(each, per_second=_short(each.per_second), p99_ms=_short(each.p99_ms))
        for each in report.points
    ]


def _formatted(content: object) -> bytes:
    return msgspec.json.format(msgspec.json.encode(content), indent=2) + b"\n"


def _line(report: Report, measure: Measure) -> _Line:
    return _Line(
        name=measure.name,
        unit=measure.unit,
        value=_short(measure.value),
        must=measure.must,
        aim=measure.aim,
        limits_are="from below" if measure.more_is_better else "from above",
        must_is_kept=measure.reaches(measure.must),
        ratios={name: _short(ratio) for name, ratio in report.ratios(measure).items()},
        details={name: _short(value) for name, value in measure.details.items()},
        note=measure.note,
        row=measure.row,
        commit=measure.commit,
        row_s=_short(measure.row_s),
    )


def _short(value: float) -> float:
    return float(f"{value:.4g}")
