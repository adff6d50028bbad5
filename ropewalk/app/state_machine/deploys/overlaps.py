"""The calls that cross between two releases that run side by side, judged by their types.

Nodes and `ropewalk schema check` both decide by this module. A reason is a phrase such as "new", or else empty.

Checked by: tests/app/data_tools/test_overlap_report.py, tests/app/state_machine/deploys/test_lead_on_traffic.py
"""

from ropewalk.app.callables.calls.contracts import Contract, listed_in
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution.chain import inverse_renames
from ropewalk.app.database.evolution.shapes import names_in
from ropewalk.app.database.evolution.type_fit import TypeFit
from ropewalk.app.database.store.schema import Schema


class Overlap:
    """New `code`, beside the old release that has written the schema `stored`."""

    def __init__(self, stored: Schema, code: Registry) -> None:
        self.stored = stored
        self.code = code
        self.old = {name: listed[-1] for name, listed in listed_in(stored.contracts).items()}
        """The contract of each function in the old release."""
        self.migrations = [each for each in code.chain.entries if each.number > stored.migration]

    @property
    def additions(self) -> list[str]:
        """The new tables, handlers, jobs and workflows. Under the old code, they would silently get no data."""
        handled = {event for each in self.old.values() if each.handler for event in each.handler.events}
        handlers = {each.name for event, each in self.code.handlers.items() if event not in handled}
        handlers |= self.code.topic_handlers.keys() - self.old.keys()
        tables = {name for name, each in self.stored.tables.items() if not each.is_unknown}
        return [
            *(f"the table {name}" for name in self.code.tables if name not in tables),
            *(f"the handler {name}" for name in sorted(handlers)),
            *(f"the {each.noun} {name}" for name, each in self.code.queued.items() if name not in self.old),
        ]

    @property
    def stays_behind(self) -> bool:
        """True if the new release leaves the lead to the old one while it can, since its migration is final."""
        return bool(self.migrations and self.old) and not self.additions

    def has_migrated_arguments(self, name: str) -> bool:
        """Return True if a new migration concerns a function's arguments."""
        return self._new(name).arguments.app.needs > self.stored.migration

    def has_migrated_result(self, name: str) -> bool:
        """Return True if a new migration concerns a function's result."""
        return self._new(name).result.app.needs > self.stored.migration

    def why_old_code_fails(self, name: str, *, converts_results: bool) -> str:
        """Return why the old code can't run a function for a new node, whatever the arguments are."""
        if name not in self.old:
            return "new"
        if self.has_migrated_arguments(name):
            return "migrated arguments"
        if not converts_results and self.has_migrated_result(name):
            return "migrated result"
        if converts_results and self.code.functions[name].results.declared.has_any:
            return "untyped result"
        return _changed(TypeFit(self.old[name].result, self._new(name).result, self.migrations))

    def why_old_code_may_fail(self, name: str) -> str:
        """Return why the old code can't take some arguments of a function that both releases have."""
        return _changed(TypeFit(self._new(name).arguments, self.old[name].arguments, keeps_all=True))

    def why_new_code_fails(self, name: str) -> str:
        """Return why the new code can't run some calls of an old node."""
        if not self.code.has_function(name):
            return "removed"
        if self.has_converted_result(name):
            return "converted result"
        old, new = self.old[name], self._new(name)
        arguments = TypeFit(old.arguments, new.arguments, self.migrations, function=name)
        return _changed(arguments) or _changed(TypeFit(new.result, old.result, inverse_renames(self.migrations)))

    def has_converted_result(self, name: str) -> bool:
        """Return True if a new migration's function, which has no inverse, changes the old result of a function."""
        classes = names_in(self.old[name].result.shapes)
        if self.code.has_function(name):
            concerning = self.code.chain.concerning(self.code.functions[name].results.declared.names)
            classes |= {each.target for each in concerning}
        return any(each.convert and each.target in classes for each in self.migrations)

    def _new(self, name: str) -> Contract:
        contract: Contract = self.code.derived[self.code.functions[name].contracts.own]
        return contract


def _changed(types: TypeFit) -> str:
    path = types.misfit()
    return path and f"`{path}` differs"
