"""What the documentation shows is run, what it links to is there, and what is generated is fresh.

A page is one story in one empty folder:

    ```python            runs
    ```python NAME.py    is the file NAME.py, which the commands behind it use
    ```output            is what the Python block before it prints. Such blocks are one script, up to the next command
    ```console           lines with `$ ` run in bash; what follows is what they print, `...` stands for anything
    ```sh                runs, and what it prints is not compared
    ```diff NAME         edits the file NAME: see `page_edits`

In the book, the command after a server's start waits until that server answers. A page's servers stop at its end.
A page that uses `$DATABASE_URL` gets an empty PostgreSQL.
Commands with `make` are those of a clone, and only looked up in the Makefile. `/path/to/ropewalk` is this clone.
Every port that a page names behind a host or in a port option is replaced by a free one, wherever the page has it.
"""

import json
import os
import re
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import pairwise, takewhile
from pathlib import Path
from typing import NamedTuple

import pytest

from benchmarks.harness.environment import look_around
from benchmarks.harness.methods import SUBJECTS
from benchmarks.harness.report import Report, to_json
from benchmarks.measures import Measure, Result
from benchmarks.rows import PUBLISHED_ROWS
from ropewalk.host.ports import claim_ports
from tests.harness.programs import PROGRAMS
from tests.harness.requirements import require
from tests.manual.page_edits import edited
from tests.storage.postgresql.conftest import running_server
from tests.support.ports import consecutive_ports
from tests.support.preloaded import write_shim
from tools.reference.measured import HEADLINES, RESULTS, figures_in
from tools.reference.pages import GENERATED, filled_readme, pages

ROOT = Path(__file__).parents[2]
PAGES = [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "docs").rglob("*.md"))]
BOOK = sorted((ROOT / "docs" / "book").glob("*.md"))
FENCE = re.compile(r"^```(\w+)(?: (\S+))?\n(.*?)^```$", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\]\(([^)\s]+)\)|(?:src|href|srcset)=\"([^\"]+)\"")
HEADING = re.compile(r"^#+ (.*)$", re.MULTILINE)
COMMAND = re.compile(r"(?:^|[|;&({!]) *(?:(?:do|then|if|until|while|timeout \d+) )*([\w-]+)(?= [^=]|$)", re.MULTILINE)
SLOW_MACHINE_MESSAGES = (
    r".* ran for [\d.]+ s, and all other calls waited\..*",
    r".* has run for \d+ s, and all other calls wait\. Its stack:.*(\n  .*)*",
    r".*Waiting for the NATS servers\..*",
    r".*: [\d,]+( of [\d,]+)? are done(, with about .* left)?\.",
    r"(Restoring|Checking|Finding cascades|Repair \S+|Undo of \S+): [\d,]+( of [\d,]+)? (rows|records and files)",
    r"(Downloading|Copying|Applying|Indexing|The app is migrating) \S+: [\d,]+( of [\d,]+)?",
)
"""Warnings and progress lines that appear only after some time. They are not compared."""
MARK = "=== end of command ==="
PAGE_SECONDS = 180
PORT = re.compile(
    r"(?:(?:localhost|\d+\.\d+\.\d+\.\$?\w+|//[\w.$-]+|\[::1?\]):|(?<![a-z])port ?[ =:] ?)(\d{4,5})\b", re.IGNORECASE
)
SERVER = re.compile(r"^[^#`\n]*\b(?:ropewalk (?:serve|up|proxy)|uvicorn|nats-server) (?!.*--help).*", re.MULTILINE)
CARD_CLIENT = re.compile(r"ropewalk payments cards (?:authorise|complete|reverse)\b")
"""These commands have a default port, which no environment variable can change."""
NODE_PORTS = ("8080", "8081", "8082")
"""These stay consecutive: `--nodes 3 --port 8080` takes all three."""
CLONE = "/path/to/ropewalk"
BACKGROUND_SERVER = re.compile(r"^.*\b(ropewalk serve|uvicorn) .*--port (\d+).* &$", re.MULTILINE)


class Step(NamedTuple):
    """A command, and the lines that it prints: None if they are not compared."""

    command: str
    printed: list[str] | None


def relative(path: Path) -> str:
    return path.relative_to(ROOT).as_posix()


def steps(text: str) -> Iterator[Step]:
    blocks = [*FENCE.findall(text), ("end", "", "")]
    script, printed = "", []
    for (language, name, body), (following, _, output) in pairwise(blocks):
        match language:
            case "python" if name:
                yield Step(f"cat > {name} <<'END'\n{body}END", None)
            case "python" if following == "output":
                script += body
                printed += without_blanks(output.splitlines())
            case "python":
                yield Step(f"python - <<'END'\n{body}END", None)
            case "diff" if name:
                yield Step(f"python -I '{CLONE}/tests/manual/page_edits.py' {name} <<'END'\n{body}END", None)
            case "sh":
                yield Step(body, None)
            case "console":
                yield from console(body)
        if script and following in ("sh", "console", "diff", "end"):
            yield Step(f"cat > example.py <<'END'\n{script}END\npython -u example.py", printed)
            script, printed = "", []


def console(body: str) -> Iterator[Step]:
    """Each `$ ` begins a command, which `> ` continues; the rest is what it prints."""
    for chunk in re.split(r"^\$ ", body, flags=re.MULTILINE)[1:]:
        first, *others = chunk.splitlines()
        command = [first, *(line.removeprefix("> ") for line in takewhile(is_continued, others))]
        yield Step("\n".join(command), without_blanks(others[len(command) - 1 :]))


def is_continued(line: str) -> bool:
    return line.startswith("> ")


def without_blanks(lines: list[str]) -> list[str]:
    """The lines that show something, without the blanks at their ends."""
    return [line.rstrip() for line in lines if line.strip()]


def waiting_for_servers(step: Step) -> Step:
    """Return a step that waits after each server's start until it answers, and fails if it exits."""

    def with_wait(start: re.Match[str]) -> str:
        program, port = start.groups()
        if program == "uvicorn":
            probe = f"http://127.0.0.1:{port}/"
        elif "--access" in start[0]:
            probe = f"--fail --insecure https://127.0.0.1:{port}/health"
        else:
            probe = f"--fail http://127.0.0.1:{port}/health"
        return f"{start[0]}\nuntil curl --silent --output /dev/null {probe}; do kill -0 $!; sleep 0.1; done"

    return step._replace(command=BACKGROUND_SERVER.sub(with_wait, step.command))


def is_of_a_clone(step: Step) -> bool:
    return step.command.startswith("make ")


def programs_of(page_steps: list[Step]) -> list[str]:
    """The outside programs that the commands of a page run."""
    words = {word for step in page_steps for word in COMMAND.findall(step.command)}
    return sorted(words & PROGRAMS.keys())


def matches(printed: list[str], expected: list[str]) -> bool:
    pattern = "\n".join(re.escape(line).replace(r"\.\.\.", ".*?") for line in expected)
    return re.fullmatch(pattern, "\n".join(printed), re.DOTALL) is not None


def replaced(text: str, words: Mapping[str, str]) -> str:
    return re.sub(rf"(?<!\d)(?:{'|'.join(words)})(?!\d)", lambda found: words[found[0]], text)


def free_ports_for(script: str) -> dict[str, str]:
    """Return a free port for each port that a script uses."""
    nodes = consecutive_ports(len(NODE_PORTS))
    named = sorted(set(PORT.findall(script)).difference(NODE_PORTS))
    return dict(zip([*NODE_PORTS, *named], map(str, [*nodes, *claim_ports(len(named))]), strict=True))


@contextmanager
def database_for(page_steps: list[Step]) -> Iterator[None]:
    if not any("$DATABASE_URL" in step.command for step in page_steps):
        yield
        return
    with running_server() as server, pytest.MonkeyPatch.context() as patch:
        patch.setenv("DATABASE_URL", f"postgres://postgres@127.0.0.1:{server.port}/postgres")
        yield


def run(page_steps: list[Step], folder: Path, shims: Path | None = None) -> list[list[str]]:
    """Run the commands in one shell and return what each printed. With a folder for `shims`, ours are forked."""
    # What still runs would keep the pipe open that its output is read from, also after a command has failed.
    lines = ["set -e", "trap 'kill $(jobs -p) 2>/dev/null || true' EXIT"]
    for step in page_steps:
        lines += [step.command, f"echo '{MARK}'"]
    script = CARD_CLIENT.sub(r"\g<0> --address 127.0.0.1:8583", "\n".join(lines))
    ports = free_ports_for(script)
    path = ":".join(str(each) for each in (shims, Path(sys.executable).parent, os.environ["PATH"]) if each)
    bash = subprocess.Popen(
        ["bash", "-c", replaced(script, {**ports, CLONE: str(ROOT)})],
        cwd=folder,
        env=os.environ | {"PATH": path, "COLUMNS": "120", "ROPEWALK_URL": f"http://127.0.0.1:{ports['8080']}"},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
        pass_fds=[write_shim(shims)] if shims else [],
    )
    killed = threading.Timer(PAGE_SECONDS, lambda: os.killpg(bash.pid, signal.SIGKILL))
    killed.start()
    output, _ = bash.communicate()
    killed.cancel()
    assert bash.returncode == 0, output
    for message in SLOW_MACHINE_MESSAGES:
        output = re.sub(rf"^{message}\n", "", output, flags=re.MULTILINE)
    printed = replaced(output, {free: named for named, free in ports.items()}).split(f"{MARK}\n")[: len(page_steps)]
    return [without_blanks(each.splitlines()) for each in printed]


@pytest.mark.parametrize(
    "page",
    [
        pytest.param(page, marks=[pytest.mark.first_tier] if page == ROOT / "README.md" else [], id=relative(page))
        for page in PAGES
        if FENCE.search(page.read_text())
    ],
)
@pytest.mark.second_tier
def test_what_a_page_shows_runs_and_prints_what_it_says(page: Path, tmp_path: Path, tmp_path_factory) -> None:
    # A newcomer's first pages run the installed command itself.
    shims = None if page.name in ("README.md", "start.md") else tmp_path_factory.mktemp("shims")
    page_steps = [step for step in steps(page.read_text()) if not is_of_a_clone(step)]
    if page in BOOK:
        page_steps = [waiting_for_servers(step) for step in page_steps]
    # Without credentials, the client of S3 would ask a cloud's metadata service for some.
    assert not [step for step in page_steps if "s3://" in step.command], "Tests stay on this machine. Use ```text."
    require(*programs_of(page_steps))
    with database_for(page_steps):
        outputs = run(page_steps, tmp_path, shims)
    for step, printed in zip(page_steps, outputs, strict=True):
        if step.printed is not None:
            assert matches(printed, step.printed), "\n".join([f"$ {step.command}", *printed])


@pytest.mark.parametrize(
    "command",
    [
        "ropewalk webhooks add http://127.0.0.1:8093/",
        "curl localhost:8093/health",
        "ropewalk up payments --cards-port 8093",
        "nats-server --https_port=8093",
        "nats-server --cluster_listen nats://127.0.0.$1:8093",
        "serving(node, port=8093)",
    ],
)
def test_any_port_of_a_page_is_replaced_and_no_other_number(command: str) -> None:
    script = f"{command}; python receiver.py 8093; pay 180930 2500"
    ports = free_ports_for(script)
    assert (
        replaced(script, ports)
        == f"{command}; python receiver.py 8093".replace("8093", ports["8093"]) + "; pay 180930 2500"
    )


def test_python_blocks_with_output_are_one_script_up_to_the_next_command(tmp_path: Path) -> None:
    blocks = ["python\nprint(n := 1)", "output\n1", "python\nprint(n + 1)", "output\n2", "console\n$ echo 3\n3"]
    blocks += ["python\nprint('n' in dir())", "output\nFalse"]
    page_steps = list(steps("".join(f"```{block}\n```\n" for block in blocks)))
    assert run(page_steps, tmp_path) == [step.printed for step in page_steps] == [["1", "2"], ["3"], ["False"]]


def test_the_progress_of_a_slow_command_is_not_compared(tmp_path: Path) -> None:
    page = """```python
from ropewalk.cli_toolkit import progress
progress.LINE_EVERY_S = 0
with progress.showing_progress("Restoring", 2_000, "records and files") as advance:
    advance(1_000)
print("Restoring: failed")
```"""
    assert run(list(steps(page)), tmp_path) == [["Restoring: failed"]]


def test_each_hunk_of_a_diff_must_match_once() -> None:
    assert edited("a\nb\nc\n", " a\n+new\n@@\n-c\n") == "a\nnew\nb\n"
    for text in "b\n", "a\na\n":
        with pytest.raises(ValueError, match="not once"):
            edited(text, "-a\n")


def test_no_page_starts_a_server_on_its_default_port() -> None:
    commands = [(page, step.command.replace("\\\n", " ")) for page in PAGES for step in steps(page.read_text())]
    servers = [(relative(page), line) for page, command in commands for line in SERVER.findall(command)]
    assert len(servers) > 10
    assert [(page, line) for page, line in servers if "--port" not in line] == []


def test_the_outside_programs_of_a_page_are_found() -> None:
    commands = ["until curl -s url; do ss -l; done", "x=$(ffprobe a) | helm lint", "ropewalk up --cache memcached x"]
    assert programs_of([Step(each, None) for each in commands]) == ["curl", "ffprobe", "helm", "ss"]


def test_every_make_command_of_the_documentation_is_in_the_makefile() -> None:
    targets = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    used = {
        word for page in PAGES for word in re.findall(r"(?:^|`)make ([a-z][a-z-]*)", page.read_text(), re.MULTILINE)
    }
    assert {"demo", "test"} <= used
    assert used <= targets


def anchors(page: Path) -> set[str]:
    """The anchors that a page's headings get where it is shown."""
    headings = HEADING.findall(page.read_text())
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=relative)
def test_every_link_leads_somewhere(page: Path) -> None:
    links = ["".join(found) for found in LINK.findall(FENCE.sub("", page.read_text()))]
    for link in links:
        target, _, anchor = link.partition("#")
        if "://" in target:
            continue
        path = (page.parent / target).resolve() if target else page
        assert path.exists(), f"{relative(page)} links to {link}"
        assert not anchor or anchor in anchors(path), f"{relative(page)} links to {link}"


def test_a_function_that_is_named_beside_a_link_is_in_that_file() -> None:
    named = [
        (page, file, name)
        for page in PAGES
        for file, names in re.findall(r"\]\(([^)]+\.py)\)((?: `\w+`,?)+)", page.read_text())
        for name in re.findall(r"\w+", names)
    ]
    gone = [
        name
        for page, file, name in named
        if not re.search(rf"\b(def|class) {name}\b", (page.parent / file).resolve().read_text())
    ]
    assert gone == []
    assert len(named) > 10


def test_every_guarantee_names_tests_that_exist() -> None:
    rows = re.findall(r"^\| (.+) \|(.*)\|$", (ROOT / "docs" / "guarantees.md").read_text(), re.MULTILINE)[2:]
    assert rows
    for promise, tests in rows:
        named = re.findall(r'\]\(\.\./(tests/\S+\.py) "(test_\w+)"\)', tests)
        assert 0 < len(named) == tests.count("]("), promise
        assert [name for file, name in named if f"def {name}(" not in (ROOT / file).read_text()] == []


def test_every_page_is_reached_from_the_readme() -> None:
    reached, waiting = set(), [ROOT / "README.md"]
    while waiting:
        page = waiting.pop()
        if page in reached or page.suffix != ".md" or not page.exists():
            continue
        reached.add(page)
        links = ["".join(found).partition("#")[0] for found in LINK.findall(page.read_text())]
        waiting += [(page.parent / link).resolve() for link in links if link and "://" not in link]
    assert [relative(page) for page in PAGES if page not in reached] == []


def test_the_path_of_an_apps_author_teaches_by_example_and_never_names_the_service_class() -> None:
    texts = {page.name: page.read_text() for page in BOOK}
    service = re.compile(r"\bService\b(?!\]\n)")  # A systemd unit has a section [Service].
    assert [link for link, text in texts.items() if service.search(text)] == []
    book = "\n".join(texts.values())
    prose_words = len(FENCE.sub("", book).split())
    examples = [body for language, _, body in FENCE.findall(book) if language != "output"]
    assert prose_words < 100 * len(examples), "Add an example, or move details to the reference. Don't compress."


def test_the_generated_reference_is_fresh() -> None:
    folder = ROOT / "docs" / "reference"
    written = {path.name: text for path in folder.glob("*.md") if (text := path.read_text()).startswith(GENERATED)}
    generated = pages()
    stale = [name for name in sorted({*written, *generated}) if written.get(name) != generated.get(name)]
    assert stale == [], "run `make reference`"


def test_the_readme_repeats_the_headlines_of_the_last_benchmarks() -> None:
    readme = (ROOT / "README.md").read_text()
    assert readme == filled_readme(readme, ROOT / "benchmarks" / "results.json"), "run `make reference`"
    table = readme.partition("<!-- measured -->")[2].partition("<!-- end -->")[0]
    missing = [each.ours.measure for each in HEADLINES if each.workload not in table]
    assert missing == [], "measure these"


@pytest.mark.parametrize(
    ("unit", "ours", "theirs", "cells"),
    [
        (
            "transfers/s",
            12_321.6,
            10_000,
            "12,000 transfers/s | PEER | 10,000 transfers/s | 1.2 times as fast",
        ),
        ("transfers/s", 500, 1_000, "500 transfers/s | PEER | 1,000 transfers/s | **2 times slower**"),
        ("ms", 6, 0.05, "6 ms | PEER | 0.05 ms | **120 times slower**"),
        ("ms", 1.02, 1, "1 ms | PEER | 1 ms | about as fast"),
    ],
)
def test_the_readme_has_both_figures_and_says_which_is_faster(
    tmp_path: Path, unit: str, ours: float, theirs: float, cells: str
) -> None:
    headline = next(each for each in HEADLINES if each.unit == unit and not each.ours.detail)
    measures = [
        Measure(headline.ours.measure, unit, ours, must=3_000),
        Measure(headline.theirs.measure, unit, theirs),
    ]
    report = Report(look_around(tmp_path)).with_row("ledger", Result(measures))
    (tmp_path / "results.json").write_bytes(to_json(report))
    filled = filled_readme("<!-- measured -->\nold\n<!-- end -->", tmp_path / "results.json")
    assert filled.splitlines()[3:-1] == [f"| {headline.workload} | {cells} |".replace("PEER", headline.peer)]


def test_the_page_of_benchmarks_has_each_upper_bound_under_its_size() -> None:
    page = (ROOT / "docs" / "reference" / "measured.md").read_text()
    lines = re.search(r"^\| upper bound against one worker .*?\n\n", page, re.MULTILINE | re.DOTALL)[0].splitlines()
    head, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines if line)
    cells = {(row[0], size): cell for row in rows for size, cell in zip(head[1:], row[1:], strict=True) if cell}
    saved = {each.measure: value for each, value in figures_in(RESULTS).items() if not each.detail}
    assert len(cells) == sum(bool(re.match(r"upper bound of \d+ (workers|nodes)", name)) for name in saved)
    routed = saved["upper bound of 6 nodes with a router against one worker: commands on one row"]
    assert float(cells["commands on one row; with a router", "6 nodes"]) == pytest.approx(routed, abs=0.051)


def test_the_saved_figures_are_those_of_one_whole_run() -> None:
    measures = json.loads((ROOT / "benchmarks" / "results.json").read_bytes())["measures"]
    assert {each["row"] for each in measures} == set(PUBLISHED_ROWS)
    assert len({each["commit"] for each in measures}) == 1
    assert set(PUBLISHED_ROWS) <= {row for subject in SUBJECTS for row in subject.rows.split()}


def test_the_glossary_has_each_word_once_and_in_order() -> None:
    for table in (ROOT / "GLOSSARY.md").read_text().split("## "):
        words = re.findall(r"^\| \*\*(.+?)\*\*", table, re.MULTILINE)
        assert words == sorted(set(words))


def test_the_readme_shows_the_first_app_whole() -> None:
    assert (ROOT / "examples" / "first_app.py").read_text() in (ROOT / "README.md").read_text()


def test_the_guide_shows_the_library_whole_and_it_is_under_150_lines() -> None:
    source = (ROOT / "examples" / "library.py").read_text()
    assert source.count("\n") < 150
    assert source in (ROOT / "docs" / "services" / "services.md").read_text()


def test_the_tutorial_shows_the_reports_of_two_sites_whole_and_they_are_under_forty_lines() -> None:
    source = (ROOT / "examples" / "field_reports.py").read_text()
    assert source.count("\n") < 40
    assert source in (ROOT / "docs" / "services" / "sites.md").read_text()


@pytest.mark.parametrize(
    ("printed", "expected", "holds"),
    [
        (["a", "b", "c"], ["a", "...", "c"], True),
        (["a took 3 ms"], ["a took ... ms"], True),
        (["a", "b"], ["a"], False),
        (["ab"], ["a.b"], False),
    ],
)
def test_what_is_printed_is_compared(printed: list[str], expected: list[str], holds: bool) -> None:
    assert matches(printed, expected) is holds
