"""`ropewalk serve --reload` follows edits, also broken ones, and keeps the data."""

import json
import subprocess
import sys

from tests.support import patient_httpx as httpx

SOURCE = """
from ropewalk import App
app = App("answers")
@app.query
def answer() -> int:
    return 1
"""


def test_each_edit_restarts_the_server_and_a_broken_one_waits_for_the_next(tmp_path):
    source = tmp_path / "answers.py"
    source.write_text(SOURCE)
    words = [sys.executable, "-m", "ropewalk", "serve", "answers:app", "--reload", "--json", "--port", "0"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([*words, "--engine", "sqlite:data"], cwd=tmp_path, **pipes) as process:

        def answer():
            return httpx.post(f"{json.loads(process.stdout.readline())['url']}/queries/answer", json={}).json()[
                "answer"
            ]

        def save(text):
            # In one step, since the reloader would take a half-written file for an edit of its own.
            (draft := tmp_path / "draft").write_text(text)
            draft.replace(source)

        try:
            assert answer() == 1
            save(SOURCE + "(")
            assert any("Waiting for a file to change" in line for line in process.stderr)
            save(SOURCE.replace("return 1", "return 2"))
            assert answer() == 2
        finally:
            process.terminate()
    assert process.returncode == 0
