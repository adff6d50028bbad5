"""An argument that is not MODULE:NAME is answered with what to type, and its module is not run."""

from pathlib import Path

import pytest

from ropewalk.host.code_references import Form, is_local_code, reference_mistake

LIBRARY = """
raise SystemExit("this file was run")
app = ropewalk.App("library")
seats: Service = Service.keyed("seats")
def make() -> Service: ...
made = make()
_private = App("private")
api = FastAPI()
"""
ALL = "Use library:app or library:seats or library:made."


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "project" / "shop").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    for name in ("library.py", "shop/__init__.py", "shop/orders.py", "../outside.py"):
        Path(name).write_text(LIBRARY)
    Path("broken.py").write_text("def (")


@pytest.mark.parametrize(
    ("text", "form", "advice"),
    [
        ("library.py", "MODULE:SERVICE", f"'library.py' is a path, not a module. {ALL}"),
        ("library", "MODULE:SERVICE", f"'library' names no service. {ALL}"),
        ("library:", "MODULE:SERVICE", ALL),
        ("./library.py", "MODULE:APP", "Use library:app."),
        ("library", "MODULE:FUNCTION", "Use library:make."),
        ("library.seats", "MODULE:SERVICE", "Use library:seats."),
        ("library.py:seats", "MODULE:SERVICE", "Use library:seats."),
        ("shop/", "MODULE:APP", "Use shop:app."),
        ("shop/__init__.py", "MODULE:APP", "Use shop:app."),
        ("shop.orders", "MODULE:APP", "Use shop.orders:app."),
        ("{folder}/project/shop/orders.py", "MODULE:APP", "Use shop.orders:app."),
        ("../outside.py", "MODULE:APP", "Run the command in {folder}, and use outside:app."),
        ("broken.py", "MODULE:APP", "Use broken:NAME, where NAME is the app's name in that module."),
        ("libary.py", "MODULE:APP", "There is no Python file 'libary.py'. Use MODULE:APP, such as library:app"),
        ("libary", "MODULE:APP", "'libary' names no app. Use MODULE:APP, such as library:app"),
        (":app", "MODULE:APP", "Use MODULE:APP, such as"),
        ("", "MODULE:APP", "Use MODULE:APP, such as"),
    ],
)
def test_a_malformed_reference_is_corrected(text: str, form: Form, advice: str) -> None:
    folder = Path.cwd().parent
    assert advice.format(folder=folder) in (reference_mistake(text.format(folder=folder), form) or "")


def test_a_well_formed_reference_is_left_to_the_import() -> None:
    assert reference_mistake("installed.elsewhere:app", "MODULE:APP") is None


def test_a_mistyped_word_is_not_taken_for_code() -> None:
    words = ["library", "library.app", "missing.py", "paymnts", ""]
    assert [word for word in words if is_local_code(word)] == ["library", "library.app", "missing.py"]
