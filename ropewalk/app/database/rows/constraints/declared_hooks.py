"""The rule that a table says, with `derived=`, what the hooks of its classes mean.

Checked by: tests/app/callables/test_declarations.py
"""

import inspect

from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.rows.serialization.records import RecordForm
from ropewalk.app.errors import AppUsageError


def check_hooks_are_declared(table: TableDefinition) -> None:
    """Raise AppUsageError if a table has hooks whose meaning would be guessed."""
    if table.codec.derived is not None or table.follows:
        return
    for form in table.codec.forms:
        if isinstance(form, RecordForm) and _has_own_hooks(form):
            raise AppUsageError(
                f"{form.name} has a post-init, a model validator or its own `__init__`. List the fields of "
                f'{table.name} that it must set at every change, as in derived=["total"], or use derived=[] for none.'
            )


def _has_own_hooks(form: RecordForm) -> bool:
    rules = form.rules
    if rules.has_model_validators or rules.constructors:
        return True
    if not (rules.row_class.has_post_init and rules.row_class.is_model):
        return rules.row_class.has_post_init
    # Pydantic initializes private attributes in a post-init, which wraps any that the user has written.
    post_init = inspect.unwrap(rules.row_class.cls.model_post_init)
    return not post_init.__module__.startswith("pydantic.")
