"""The page on `ropewalk check`, from its help and the declarations of its risks.

Checked by: tests/style/test_promises.py
"""

import inspect
from types import ModuleType
from typing import Final

from ropewalk.cli.admin.check import check
from ropewalk.runtime.cluster import risks
from ropewalk.systems.commerce.checkout import payments
from tools.reference.markdown import constant_docs, one_line, table

_DECLARING: Final = (risks, payments)


def check_page() -> str:
    """Return the text of the page."""
    rows = [row for module in _DECLARING for row in _rows(module)]
    parts = [
        "# Production checks\n",
        "```text\nropewalk check --url URL\n```\n",
        f"{inspect.cleandoc(check.help or '')}\n",
        "[The chapter on production](../book/production.md#check-your-server) has an example.\n",
        "## Findings\n",
        "`--ignore ID` accepts a finding. `GET /cluster/risks` has the same list.\n",
        table(("id", "problem", "danger", "note"), rows),
        "A node also reports `copy` if it [serves a copy](configuration.md#copy), and `held` if its data is "
        "[held](../operations/backups.md#held-data).\n",
        "## Add a check to your service\n",
        f"{constant_docs(risks)['RISKS']}\n",
    ]
    return "\n".join(parts)


def _rows(module: ModuleType) -> list[tuple[str, ...]]:
    notes = constant_docs(module)
    declared = {name: value for name, value in vars(module).items() if isinstance(value, risks.Risk)}
    return [(f"`{each.id}`", each.problem, each.danger, one_line(notes[name])) for name, each in declared.items()]
