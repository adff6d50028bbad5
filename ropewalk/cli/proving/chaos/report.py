"""Reports the result of `prove --nodes`: as text, as JSON, and as an HTML page with a timeline.

The page needs no network, and prints well.

Checked by: tests/cli/chaos/test_report.py
"""

from collections.abc import Iterator, Mapping, Sequence
from math import ceil
from typing import Final

from ropewalk.cli_toolkit.tables import print_table
from ropewalk.cli_toolkit.terminal import say
from ropewalk.console.markup import Markup, el, html_page
from ropewalk.testing.cluster.fault_run import Ran
from ropewalk.testing.cluster.timeline import KINDS, Harm
from ropewalk.testing.promises import State
from ropewalk.testing.verdict import Violation

_WIDTH: Final = 1_000
_LEFT: Final = 50
_BOTTOM: Final = 190
_TOP: Final = 20
_ROW: Final = 16
_TICKS: Final = (1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1_200, 3_600)
_TICKS_MAX: Final = 12
_BARS_MAX: Final = 500

_STYLE: Final = """
body { max-width: 62rem; margin: 2rem auto; padding: 0 1rem; font: 16px/1.5 system-ui, sans-serif; color: #1d2b36; }
h1 { font-size: 1.5rem; }
h2 { margin-top: 2rem; font-size: 1.2rem; }
.broken { padding: 0.5rem 1rem; border-left: 4px solid #b3261e; background: #fbeceb; overflow-wrap: anywhere; }
.note { padding: 0.3rem 1rem; border-left: 4px solid #b06000; }
table { border-collapse: collapse; font-size: 0.9rem; }
th, td { padding: 0.3rem 1.2rem 0.3rem 0; border-bottom: 1px solid #dde4e9; text-align: left; vertical-align: top; }
td.number { text-align: right; font-variant-numeric: tabular-nums; }
td.held { color: #16703a; }
td.broken-promise { color: #b3261e; font-weight: 600; }
td.unknown { color: #8a4b00; font-weight: 600; }
svg { width: 100%; font: 12px system-ui, sans-serif; }
svg .answered { fill: #4a7fa8; }
svg .axis { stroke: #8a9aa5; }
svg .band { opacity: 0.18; }
svg .kill { fill: #b3261e; }
svg .stop { fill: #b06000; }
svg .cut { fill: #6a3ab2; }
svg .clock { fill: #00796b; }
svg .disk { fill: #37474f; }
svg .region { fill: #ad1457; }
@media print {
  body { margin: 0; max-width: none; font-size: 11pt; }
  svg, tr { break-inside: avoid; }
  h2 { break-after: avoid; }
  svg rect { print-color-adjust: exact; -webkit-print-color-adjust: exact; }
}
"""


_REGIONS: Final = {
    "name": "region",
    "answered": "answered",
    "usual_ms": "median, ms",
    "slow_ms": "99 %, ms",
    "read_ms": "read nearby, ms",
    "lost_s": "longest pause while another region was lost, s",
}

_CLASSES: Final = {State.HELD: "held", State.BROKEN: "broken-promise", State.UNKNOWN: "unknown"}


def tell_on_nodes(service: str, ran: Ran, left_out: Mapping[str, str]) -> None:
    """Print the verdict for each checked guarantee, and how the faults affected clients."""
    say(_sentence(service, ran))
    print_table({"state": "", "promise": "promise"}, [
        {"state": state.value, "promise": promise.value} for promise, state in ran.promises.items()
    ])  # fmt: skip
    if ran.timeline.harms:
        faults = {"began_s": "after", "fault": "fault", "seconds": "lasted", "pause_s": "longest pause"}
        print_table(faults, [{**each, "fault": each["what"]} for each in _harms(ran)])
    if ran.regions:
        print_table(_REGIONS, _regions(ran))
    for line in (*_noticed(ran), *ran.notes, *_left_out(left_out)):
        say(line)


def as_json_on_nodes(ran: Ran, left_out: Mapping[str, str]) -> dict[str, object]:
    """Return the JSON fields that are specific to a run on real nodes."""
    inside, outside = (ran.timeline.rate(in_harm=each) for each in (True, False))
    return {
        "promises": {promise.name.lower(): state.value for promise, state in ran.promises.items()},
        "faults": [*_harms(ran)],
        "left_out": dict(left_out),
        "notes": list(ran.notes),
        "regions": [*_regions(ran)],
        "longest_pause_s": round(ran.timeline.longest_pause().seconds, 3),
        "longest_wait_s": round(ran.waited_s, 3),
        "answers_per_s": None if outside is None else round(outside, 1),
        "answers_per_s_in_faults": None if inside is None else round(inside, 1),
    }


def timeline_page(service: str, ran: Ran, left_out: Mapping[str, str]) -> str:
    """Render a run's report as an HTML page with a timeline."""
    title = f"{service} under faults"
    return html_page(title, [el("h1", title), *_parts(service, ran, left_out)], style=_STYLE)


def _parts(service: str, ran: Ran, left_out: Mapping[str, str]) -> Iterator[Markup]:
    yield el("p", _sentence(service, ran), class_="broken" if isinstance(ran.verdict, Violation) else "verdict")
    for line in (*ran.notes, *_left_out(left_out)):
        yield el("p", line, class_="note")
    yield el("h2", "Answers a second, and faults")
    yield _chart(ran)
    for line in _noticed(ran):
        yield el("p", line)
    if ran.regions:
        yield el("h2", "Regions")
        rows = [el("tr", *(el("th", each) for each in _REGIONS.values()))]
        for region in _regions(ran):
            name, *figures = ["" if each is None else str(each) for each in region.values()]
            cells = [el("td", each, class_="number") for each in figures]
            rows.append(el("tr", el("td", name), *cells))
        yield el("table", *rows)
    yield el("h2", "Promises")
    rows = [
        el("tr", el("td", state.value, class_=_CLASSES[state]), el("td", promise.value))
        for promise, state in ran.promises.items()
    ]
    yield el("table", *rows)
    yield el("h2", "Faults")
    titles = ("after", "fault", "lasted", "longest pause")
    rows = [el("tr", *(el("th", each) for each in titles))]
    for harm in _harms(ran):
        numbers = [el("td", f"{harm[name]:.1f} s", class_="number") for name in ("began_s", "seconds", "pause_s")]
        rows.append(el("tr", numbers[0], el("td", str(harm["what"])), *numbers[1:]))
    yield el("table", *rows)
    kinds = {harm.kind for harm in ran.timeline.harms}
    yield el("ul", *(el("li", f"{kind}: {KINDS[kind]}") for kind in KINDS if kind in kinds))


def _chart(ran: Ran) -> Markup:
    """Draw replies per second as bars, and faults as bands. In a long run, a bar averages several seconds."""
    timeline = ran.timeline
    seconds = max(timeline.seconds, 1.0)
    counts = timeline.per_second()
    each_s = ceil(len(counts) / _BARS_MAX)
    bars = [sum(counts[place : place + each_s]) / each_s for place in range(0, len(counts), each_s)]
    most = max(*bars, 1)
    scale, height = (_WIDTH - _LEFT) / seconds, _BOTTOM - _TOP

    def at(second: float) -> float:
        return round(_LEFT + min(second, seconds) * scale, 1)

    shapes = []
    for harm in timeline.harms:
        wide = max(at(harm.ended_s) - at(harm.began_s), 1.0)
        tooltip = el("title", f"{harm.what}, after {harm.began_s:.1f} s for {harm.ended_s - harm.began_s:.1f} s")
        shapes.append(
            el("rect", tooltip, x=at(harm.began_s), y=_TOP, width=wide, height=height, class_=f"band {harm.kind}")
        )
    for place, count in enumerate(bars):
        tall = round(count / most * height, 1)
        wide = round(max(each_s * scale * 0.85, 0.5), 2)
        shapes.append(el("rect", x=at(place * each_s), y=_BOTTOM - tall, width=wide, height=tall, class_="answered"))
    shapes.append(el("path", d=f"M{_LEFT} {_TOP} V{_BOTTOM} H{_WIDTH}", class_="axis", fill="none"))
    shapes += [_text(f"{most:,.0f}", _LEFT - 6, _TOP + 10, "end"), _text("0", _LEFT - 6, _BOTTOM, "end")]
    tick = next((each for each in _TICKS if seconds / each <= _TICKS_MAX), _TICKS[-1])
    shapes += [_text(f"{second} s", at(second), _BOTTOM + 16) for second in range(0, int(seconds) + 1, tick)]
    for row, harm in enumerate(_longest(timeline.harms)):
        shapes.append(_text(harm.kind, at(harm.began_s), _BOTTOM + 34 + row % 2 * _ROW, "start"))
    view = f"0 0 {_WIDTH + 20} {_BOTTOM + 34 + 2 * _ROW}"
    return el("svg", *shapes, viewBox=view, role="img", aria_label="Answers a second, and when there were faults")


def _longest(harms: Sequence[Harm]) -> Sequence[Harm]:
    """Return the faults to label in the chart: all of them, or none if the labels wouldn't fit."""
    return harms if len(harms) <= 2 * _TICKS_MAX else ()


def _text(words: str, x: float, y: float, anchor: str = "middle") -> Markup:
    return el("text", words, x=x, y=y, text_anchor=anchor)


def _sentence(service: str, ran: Ran) -> str:
    verdict = ran.verdict
    if isinstance(verdict, Violation):
        return f"BROKEN: {verdict.claim}"
    told = f"{service} on {ran.nodes} nodes for {ran.timeline.seconds:.0f} s, faults: {len(ran.timeline.harms)}"
    state = "every promise held" if not ran.undecided else "not every promise could be checked"
    counts = f"{verdict.acknowledged:,} acknowledged, {verdict.reads:,} reads, {verdict.records:,} records"
    moved = f", {verdict.moved:,} replicas moved" if verdict.moved else ""
    return f"{told}: {state} ({counts}, {verdict.messages:,} messages{moved})"


def _noticed(ran: Ran) -> Iterator[str]:
    """Yield sentences about the pauses and throughput that clients observed."""
    inside, outside = (ran.timeline.rate(in_harm=each) for each in (True, False))
    pause = ran.timeline.longest_pause()
    yield (
        f"Longest time without an answer to anybody: {pause.seconds:.2f} s. "
        f"Longest wait of one caller: {ran.waited_s:.2f} s."
    )
    if inside is not None and outside is not None:
        yield f"Answers a second: {outside:,.0f} without a fault, {inside:,.0f} while there was one."


def _left_out(left_out: Mapping[str, str]) -> Iterator[str]:
    for why in dict.fromkeys(left_out.values()):
        kinds = " and ".join(kind for kind, each in left_out.items() if each == why)
        yield f"Left out: {kinds}. {why}"


def _harms(ran: Ran) -> Iterator[dict[str, object]]:
    """Yield each fault, how long it lasted, and the longest pause that it may have caused."""
    for harm in ran.timeline.harms:
        yield {
            "kind": harm.kind,
            "what": harm.what,
            "began_s": round(harm.began_s, 2),
            "seconds": round(harm.ended_s - harm.began_s, 2),
            "pause_s": round(ran.timeline.longest_pause(harm).seconds, 2),
        }


def _regions(ran: Ran) -> Iterator[dict[str, str | float | None]]:
    """Yield each region's reply count, latencies and longest pause."""
    for region in ran.regions:
        yield {
            "name": region.name,
            "answered": region.answered,
            "usual_ms": _rounded(region.usual_s, 1_000),
            "slow_ms": _rounded(region.slow_s, 1_000),
            "read_ms": _rounded(region.read_s, 1_000),
            "lost_s": _rounded(region.lost_s, 1),
        }


def _rounded(seconds: float | None, unit: int) -> float | None:
    return None if seconds is None else round(seconds * unit, 2 if unit == 1 else 1)
