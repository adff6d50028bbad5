"""A failed attempt stores whole frames, and the user's before any others."""

import re
from importlib.util import module_from_spec, spec_from_file_location

import pytest

from ropewalk.coordination.jobs.limits import ERROR_CHARS_MAX
from ropewalk.coordination.jobs.worker import error_text

FRAME = r'\n  File ".*", line \d+, in \w+(\n    .*)+'


def loaded(file, source):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(source)
    spec = spec_from_file_location(file.stem, file)
    spec.loader.exec_module(module := module_from_spec(spec))
    return vars(module)


@pytest.mark.parametrize("folder", ["a", "é " * 50, "/".join(["long" * 50] * 12), "site-packages"], ids=len)
@pytest.mark.parametrize("message", ["down", "\udc80" * 5_000], ids=len)
def test_a_failure_deep_in_a_library_shows_the_users_line(tmp_path, folder, message):
    calls = "".join(f"def call{depth}(text): call{depth + 1}(text)\n" for depth in range(100))
    library = loaded(tmp_path / "site-packages/smtp.py", calls + "def call100(text): raise OSError(text)")
    own = tmp_path / folder / "shop.py"
    mail = loaded(own, f"def mail(send, text):\n    send(text)  # {'x' * 5_000}")["mail"]
    with pytest.raises(OSError, match=message[0]) as raised:
        mail(library["call0"], message)
    text = error_text(raised.value, roots=(str(own),))
    assert len(text) <= ERROR_CHARS_MAX
    assert re.fullmatch(f"OSError: .*({FRAME})+", text)
    assert (
        text.index('shop.py", line 2, in mail\n    send(text)') < text.index("in call99") < text.index("in call100")
    )


def test_a_recursion_leaves_room_for_its_caller():
    def descend():
        descend()

    def job():
        descend()

    with pytest.raises(RecursionError) as raised:
        job()
    assert re.findall(r", in (\w+)", error_text(raised.value)) == ["job", "descend"]
