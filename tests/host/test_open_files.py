"""The limit of open files, in a process of its own: it can't be undone."""

import subprocess
import sys

SCRIPT = """
import resource
from ropewalk.host.open_files import open_files_max, raise_open_files
_, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (100, 900))
print(open_files_max(), raise_open_files(), open_files_max())
"""


def test_the_limit_is_raised_to_what_the_system_allows() -> None:
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=True)
    assert done.stdout.split() == ["100", "900", "900"]
