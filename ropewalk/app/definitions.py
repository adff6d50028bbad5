"""The methods of `App` that define tables and functions. Each checks its options, and adds to the app's `Registry`.

The `Args:` entries here are the manual's rules of each option. `tools/reference/options.py` has their format.

Checked by: tests/app/state_machine/test_calls.py, tests/app/callables/test_mistakes.py,
            tests/manual/test_option_docs.py
"""

import inspect
import re
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, Final, Literal, ParamSpec, Protocol, TypeVar, overload

import msgspec

from ropewalk.app.callables.calls.decorator_order import check_decorator_order
from ropewalk.app.callables.calls.functions import Backend, Command, Function, Query
from ropewalk.app.callables.calls.topic_handlers import define_topic_handler, topic_source
from ropewalk.app.callables.event_kinds import EventKind
from ropewalk.app.callables.jobs import Job, QueuedFunction, scheduled_call, scheduled_job
from ropewalk.app.callables.registry import Registry
from ropewalk.app.callables.workflows import OnFailure, Workflow
from ropewalk.app.database.evolution.chain import Migration
from ropewalk.app.database.evolution.rows import converted_row, current_names, planned_conversion
from ropewalk.app.database.evolution.secret_defaults import refuse_secret_defaults
from ropewalk.app.database.evolution.typed import parameters_of
from ropewalk.app.database.limits import HISTORY_DAYS_MAX
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.rows.constraints.declared_hooks import check_hooks_are_declared
from ropewalk.app.database.rows.constraints.sql_constraints import (
    check_sql_constraints,
    primary_key,
    update_implied_indexes,
)
from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.store.keys import field_names
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.table_options import (
    OnDelete,
    References,
    add_constraints,
    update_implied_references,
)
from ropewalk.app.database.transactions.tables import Table, check_fields
from ropewalk.app.database.transactions.time_kinds import keep_times_comparable
from ropewalk.app.errors import AppUsageError, line_of, user_line
from ropewalk.app.state_machine.deploys.field_names import stored_renames
from ropewalk.app.state_machine.deploys.release_name import import_named_modules
from ropewalk.app.state_machine.followed_tables.ownership import follow
from ropewalk.coordination.jobs.messages import Reuse, ScheduleSettings
from ropewalk.core.callers import Permission
from ropewalk.core.signatures import signature_of
from ropewalk.errors import Rejected
from ropewalk.events.kafka.topic import KafkaTopic
from ropewalk.runtime.service.service import Service

if TYPE_CHECKING:
    from ropewalk.coordination.workflows.flow import Flow

P = ParamSpec("P")
R = TypeVar("R")
Row = TypeVar("Row")
F = TypeVar("F", bound=Callable[[], object])
S = TypeVar("S", bound=Job[Any, Any] | Workflow[Any, Any] | Command[Any, Any])

_WorkflowFunction = Callable[Concatenate["Flow", P], Coroutine[Any, Any, R]]

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}")


class _JobDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Job[P, R]: ...
    @overload
    def __call__(self, function: Callable[P, AsyncIterator[R] | Iterator[R]], /) -> Job[P, list[R]]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Job[P, R]: ...


class AppDefinitions(ABC):
    """The definitions of an app. `App` adds the ways to run them."""

    def __init__(
        self, name: str, dropped: Collection[str], schema_version: int, migrations: Sequence[Migration]
    ) -> None:
        if type(schema_version) is not int or not 0 < schema_version < 2**63:
            raise AppUsageError("`schema_version` is a whole number, from 1.")
        self.name = name
        self.code = Registry(_names(dropped), schema_version, name=name, migrations=migrations)

    def table(
        self,
        row_type: type[Row],
        *,
        key: str | Sequence[str] = "id",
        name: str | None = None,
        private: Collection[str] = (),
        derived: Collection[str] | None = None,
        renamed: Mapping[str, str] | None = None,
        dropped: Collection[str] = (),
        upgrade: Callable[[dict[str, Any]], dict[str, Any]] | None = None,
        history: timedelta | None = None,
        replicated: bool = False,
        references: References | None = None,
        on_delete: OnDelete | None = None,
        unenforced: Collection[str] = (),
        expires: str | None = None,
        follows: str | None = None,
        atomic: bool = True,
        accept_stale: bool = False,
        left_behind: Collection[str] = (),
    ) -> Table[Row]:
        """Define a table.

        Args:
            row_type: The class of its rows: a Pydantic model, a dataclass or a msgspec struct.
            key: Names the field, or the fields, of the primary key. Rows are sorted by their key, and its first field
                decides their partition.
                Example: `app.table(Slot, key=("day", "hour"))`
                - Neither a command nor a migration can change a row's key. To give stored rows another key, define a
                  new table, and copy them with a command.
                - A key has at most 2 KiB, and can't include an `Encoded` field.
            name: Sets the name under which the rows are stored, and which SQL and the console show. Use it when you
                rename the class, or for a second table of the same class.
                Default: the class's name.
                Example: `app.table(Client, name="Customer")`
                - A table with another name is a new, empty table. The app refuses to start while the old one has
                  rows, unless you drop it.
                - The arguments of waiting jobs, timers and workflows can contain objects of a renamed class too. So
                  also declare the rename with `Migration(…, name=…)`.
            private: Lists the fields that the console masks, and that SQL and mirrors leave out. It hides nothing
                from the callers of your functions, nor from events, exports and backups. To encrypt a field, use
                `Encoded`.
                Default: none. Fields with one of Pydantic's secret types are always private.
                Example: `app.table(Customer, private=["iban"])`
                - `ropewalk sql`, `mirror` and `repair` include private fields if you pass `--private`. So any API key
                  with the permission `backup` can read them.
                - The console, `ropewalk job show`, `ropewalk workflow show` and the checks' `--samples` also mask the
                  arguments that have a private field's name.
            derived: Lists the fields that the class's hooks keep up to date. Hooks are its post-init and its model
                validators. They run once on a copy of each row that a command has changed, and may refuse the change.
                Ropewalk stores what they assign to the listed fields, and discards their other assignments.
                Default: none. If the class or a nested class has hooks, or is a model with its own `__init__`,
                `app.table` raises an error until you pass the option.
                Example: `app.table(Cart, derived=["total", "version"])`
                - Pass `derived=[]` if the hooks only check.
                - Don't list a field that a hook should set only once, such as `created` or a token. It then keeps the
                  constructor's value.
                - If a hook hashes or escapes a value, move that into a field validator, which runs once for each new
                  value.
                - If a command and then a hook change the same unlisted field, the command is refused with
                  `invalid_row`. A field with `field(init=False)` and no default keeps the command's value instead.
                - Hooks see their own assignments, also the discarded ones. A change is refused if a listed field
                  would come from a discarded value, as `self.url = "/p/" + self.slug` does after an assignment to an
                  unlisted `slug`. List that field too, or set it only if it is empty, as in `self.created =
                  self.created or app.now()`. To tell, Ropewalk runs the hooks again on copies, and refuses if they
                  fail there.
                - Two fields that a hook computes from the same local variable don't depend on each other. List both
                  if they must agree. So too if one of them has a time or a random value, which hides its source.
                - A `before` or `wrap` validator gets a dict with the fields' aliases, or with their names if the
                  class accepts those. A lookup in it finds either. A field with an `AliasPath` has only its name.
            renamed: Only finishes a rename of fields that this option has already begun. Leave it in place, and write
                a `Migration` for each new change.
                Example: `app.table(Customer, renamed={"name": "full_name"})`
            dropped: Only finishes a removal of fields that this option has already begun, like `renamed`.
                Example: `app.table(Customer, dropped=["fax"])`
            upgrade: Only finishes a conversion that this option has already begun, like `renamed`. The function gets
                and returns each stored row as a dict of JSON values.
                Example: `app.table(Order, upgrade=to_cents)`
                - Don't rewrite it as a `Migration`, which would convert the finished rows a second time.
            history: Keeps each earlier version of a row for this period, for `Table.history`. The period begins when
                the version is replaced, and can be up to 36,500 days.
                Example: `app.table(Invoice, history=timedelta(days=90))`
                - Each change stores the whole earlier row. One command may add 1 MiB of versions.
                - A changed period also applies to the stored versions, but a rollback doesn't shorten it.
                - Removing the option doesn't end the history, so that a rollback leaves no gap, and `/health` warns.
                  `history=timedelta(0)` deletes it. After that you can remove the option.
            replicated: Keeps all of the table's rows in every partition, so that each read is local. A write changes
                all partitions atomically, and so needs all of them. Use it for small tables that rarely change.
                Example: `app.table(Plan, replicated=True)`
                - Each copy of a row counts toward the 4 MiB that a command may write to other partitions.
                - Adding or removing the option moves the rows, and all calls that use the table wait meanwhile.
                  Change the table's fields in a separate deploy. To roll back, raise the app's `schema_version`.
            references: Declares foreign keys, by mapping a field to the table that it refers to. Use a tuple of
                fields for a composite key, and `"self"` for the same table. A row that refers to a missing row is
                refused with `invalid_reference`, on any number of partitions.
                Default: none, except SQLModel's foreign keys. `references={"team_id": None}` turns one of those off.
                Example: `app.table(Order, references={"customer": customers, ("day", "hour"): slots})`
                - References are checked when the command returns, so it may add and delete rows in any order. A field
                  that is `None` is not checked.
                - Deleting a customer reads all partitions, unless the key of the orders begins with `customer`.
                - If you add a reference, stored rows that violate it stay usable, and `/health` names them. Deletions
                  from the referenced table wait until the reference's index is built.
            on_delete: Says, for a field in `references`, what happens when the referenced row is deleted. `"refuse"`
                refuses the deletion with `referenced`. `"cascade"` deletes the referring rows too. `"set_null"` sets
                their field to `None`.
                Default: `"refuse"`.
                Example: `app.table(Order, references={"customer": customers}, on_delete={"customer": "cascade"})`
                - A cascade may have any size. A command deletes up to 512 KiB at once. The remaining rows are hidden
                  from all functions, and deleted in steps.
                - Until those steps end, exports, mirrors and the console still show the hidden rows, and a command
                  that reuses the deleted key waits.
                - The rows that `"set_null"` changes count toward the command's 1 MiB of changes. A repair or the
                  console treats `"set_null"` as `"refuse"`.
            unenforced: Lists the constraints of a SQLModel that Ropewalk can't enforce, and that your own code
                checks. Give each one's name, or a check's SQL text.
                Default: none. The app then refuses to start if the model has a `CHECK` that Ropewalk can't evaluate,
                or a unique index that is partial or has an SQL expression.
                Example: `app.table(Member, unenforced=["email LIKE '%@%'"])`
                - A unique index needs no entry if you declare it with `.unique(…)` and `where=` or `key=`.
            expires: Names a `datetime` field that says when its row is deleted. From that time on, no command or
                query sees the row, and its key and unique values are free. The value needs a time zone, and a row
                with `None` stays.
                Example: `app.table(Hold, expires="until")`
                - If you add the option, stored rows whose time has passed are deleted, so take a backup first.
                - If an enqueued command needs values from the row, pass them as arguments, because the row may be
                  gone by then.
                - `app.sql`, and `ropewalk sql` at the node, leave out an expired row at once. Exports, mirrors, the
                  console and a copy that `ropewalk sql` downloads show it until `ropewalk.expire` has deleted it.
                - A reference to this table needs `on_delete` set to `"cascade"`, and the referring rows expire at the
                  same moment. A foreign key of SQLModel to this table is not enforced.
                - After a restore, rows that expire after the restored moment stay visible until you run
                  `ropewalk resume`.
            follows: Makes the table a read-only copy of a table in the linked PostgreSQL database. Give its exact
                name on the search path, or a name in SQL's syntax, such as `crm."Customer"`. Run `ropewalk link`
                before you deploy the option, and give the nodes the option `link`.
                Default: none, so the app owns the table.
                Example: `app.table(Customer, follows="customer")`
                - The columns of the key must be `NOT NULL` in PostgreSQL, with a unique constraint that is not
                  deferrable.
                - The source may be partitioned. The link refuses views, unlogged tables, tables that others inherit
                  from, and virtual generated columns.
                - You can't add the option to a table that has rows. Give the followed table another `name`, and drop
                  the old one.
                - Removing the option moves the table to the app.
            atomic: Makes the readers of a followed table wait until a copy, or a transaction of over 20,000 changes,
                has arrived whole. With `False`, they see it arrive in steps. Use that if a pause is worse than half
                a table.
                Example: `app.table(Price, follows="price", atomic=False)`
                - A call that is still waiting at its deadline gets `NotAccepted`. SQL at the node waits too,
                  but exports and the console don't.
            accept_stale: Moves a followed table to the app although its rows may differ from PostgreSQL's. Write the
                option in place of `follows`.
                Default: `False`, so a start refuses such a move.
                Example: `app.table(Customer, accept_stale=True)`
                - PostgreSQL then still accepts writes to the old table, but none of them reaches the app's rows.
                - So that you notice them, each of the first 10,000 such writes becomes a dead letter. From then on,
                  one write in 10,000 does.
            left_behind: Lists the columns, unique indexes and foreign keys that a followed table may lose when it
                moves to the app, by their names in PostgreSQL. A column's name also covers its constraints.
                Default: none, so a start refuses a move that would lose one, and prints the list.
                Example: `app.table(Customer, left_behind=["legacy_code", "order_customer_id_fkey"])`
        """
        if not isinstance(row_type, type) or field_names(row_type) is None:
            raise AppUsageError("A table's rows are a class: a Pydantic model, a dataclass or a msgspec.Struct.")
        name, fields = name or row_type.__name__, _names(key)
        if key == "id" and "id" not in (field_names(row_type) or ()):
            raise AppUsageError(f'{row_type.__name__} has no field `id`. Name its key, as in `key="isbn"`.')
        if derived is not None and not isinstance(derived, Collection):
            raise AppUsageError('`derived` is a list of fields, as in derived=["total"], or derived=[] for none.')
        listed = None if derived is None else sorted(_names(derived), key=str)
        check_fields(row_type, [*(fields or [""]), *_names(private), *(listed or ())])
        renames = stored_renames(row_type, renamed or {}, _names(dropped))
        self._check_name(name, self.code.tables, "table")
        if not isinstance(replicated, bool):
            raise AppUsageError("`replicated` is True or False. Every partition has all rows of a replicated table.")
        if upgrade is not None and not _NAME.fullmatch(getattr(upgrade, "__name__", "")):
            raise AppUsageError("`upgrade` is remembered by its name, so that it runs once. Use `def`, not a lambda.")
        if history is not None and not (
            isinstance(history, timedelta) and timedelta(0) <= history <= timedelta(HISTORY_DAYS_MAX)
        ):
            raise AppUsageError(f"`history` is a period such as timedelta(days=90), up to {HISTORY_DAYS_MAX} days.")
        config = getattr(row_type, "__struct_config__", None)
        if config is not None and config.array_like:
            raise AppUsageError("A row's fields are stored by name. Remove `array_like`.")
        try:
            codec = RowCodec(row_type, key=(key,) if isinstance(key, str) else key, derived=listed)
        except TypeError as error:
            raise AppUsageError(f"{row_type.__name__} can't be stored: {error}.") from error
        definition = TableDefinition(
            name, row_type, codec, fields, renames, _names(dropped), upgrade, _names(private), user_line()
        )
        definition.history_ns = None if history is None else queue.nanoseconds(history)
        definition.is_replicated, definition.waived = replicated, _names(unenforced)
        definition.report_error = partial(self.code.report_migration, name)
        definition.convert = partial(converted_row, self.code, name)
        definition.planned_conversion = partial(planned_conversion, self.code, name)
        definition.current_names = partial(current_names, self.code, name)
        if not isinstance(accept_stale, bool) or (accept_stale and follows is not None):
            raise AppUsageError("Use accept_stale=True in place of `follows`, to move a table as it is.")
        if not isinstance(atomic, bool):
            raise AppUsageError("`atomic` is True or False.")
        definition.accepts_stale, definition.is_atomic = accept_stale, atomic
        definition.left_behind = _names(left_behind)
        definition.numbered_key = [each for each in primary_key(row_type) if each in fields]
        if follows is not None:
            follow(definition, follows, self.code.tables.values())
        check_hooks_are_declared(definition)
        add_constraints(definition, self.code.tables.values(), references or {}, on_delete or {}, expires)
        self.code.tables[name] = definition
        keep_times_comparable(definition, None)
        update_implied_indexes(definition)
        update_implied_references(self.code.tables.values())
        return Table(definition)

    @overload
    def command(self, function: Callable[P, R], /) -> Command[P, R]: ...
    @overload
    def command(
        self,
        function: None = None,
        /,
        *,
        internal: bool = False,
        partition_by: str | None = None,
        name: str | None = None,
        needs: Permission | None = None,
        owner: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
        refuses: Iterable[str] | None = None,
        unique_key: bool = False,
    ) -> Callable[[Callable[P, R]], Command[P, R]]: ...
    def command(
        self,
        function: Any = None,
        /,
        *,
        internal: bool = False,
        partition_by: str | None = None,
        name: str | None = None,
        needs: Permission | None = None,
        owner: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
        refuses: Iterable[str] | None = None,
        unique_key: bool = False,
    ) -> Any:
        """Define a command: a plain function with annotations, which changes tables, all or nothing.

        It must do no I/O, since it may run again after a failover.

        Args:
            internal: Gives the command no HTTP route. Other commands can call or enqueue it, and it can have a
                schedule or be a step in a workflow of its own app.
                Example: `@app.command(internal=True)`
                - Code inside a job or a step can't call it. Protect such a command with `needs="work"` instead.
                - `app.router`, `ropewalk import` and `enqueue_in` refuse an internal command, and it takes neither
                  `needs` nor `owner`.
            partition_by: Names the parameter whose value selects the call's home partition, where it runs. A call can
                use rows of any partition, but is fastest if its rows are in its home.
                Default: the first required parameter that has the type of the first key field of any table, except a
                replicated one. If a parameter is a whole row, that row's key counts.
                Example: `@app.command(partition_by="customer")`
                - Without the option, an enqueued command runs in the home of the command that enqueued it.
                - Each partition remembers its own idempotency keys. So choose a parameter that has the same value in
                  every retry, and not one that a serializer encrypts anew.
                - After a deploy that may have changed that parameter's validator, calls ask all partitions for their
                  key until the earlier keys have expired. That is every deploy, unless the validators are constraints
                  or built-in methods such as `str.lower`. A retry whose value the earlier validator had changed may
                  get `key_reused`.
                - Commands from `ropewalk import`, and those from `enqueue_in` without a delay, run in one partition
                  to keep their order.
            name: Sets the name in the function's routes, in the ids of its runs, and in its stored waiting work. Use
                it to rename a function in Python without breaking callers, timers or unfinished runs.
                Default: the function's name.
                Example: `@app.command(name="expire")`
                - A name has up to 64 ASCII letters, digits and underscores, and is unique among all the app's
                  functions.
            needs: Names the permission that a caller must have under access control. Other callers get status 403, or
                401 without a credential. Ropewalk checks only the function that the caller names, and not those which
                that one calls or enqueues.
                Default: `"read"` for a query, and `"write"` for a command, job or workflow.
                Example: `@app.command(needs="operate")`
                - `"public"` admits everybody. `"browse"` without `owner` admits limited callers too, as for a
                  catalogue.
                - `"work"` reserves a command for your jobs. A job in a separate worker calls with that worker's API
                  key.
                - On a job or workflow, the option covers starting a run and reading its result. Signals and
                  operators' routes need other permissions.
                - A call from `enqueue_in` has no caller, so neither `needs` nor `owner` is checked.
            owner: Keeps users or tenants apart. A limited caller has a restriction such as `member=ada`, where
                `member` is a word of your choice. The option maps that word to a parameter, in which the caller must
                pass its own value, or get status 403. A caller without a restriction may act for any member.
                Default: none, so limited callers can't call the function, unless it needs only `"public"` or
                `"browse"`.
                Example: `@app.command(owner={"member": "borrower"})`
                - If the owner is in a row, write `owner={"member": IN_HANDLER}`, with `IN_HANDLER` from
                  `ropewalk.access`. The command or query must then compare the row with `app.caller().only` itself.
                - On a job or workflow, a limited caller can read the runs that have its value in that parameter, even
                  if another caller started them. Other runs get status 404.
                - If a caller has several restrictions, the option must map each of them.
            timeout_s: Limits the running time of a command or query, including its validators and index functions. At
                the limit, Ropewalk interrupts it and changes nothing. The caller gets `Refuse("timeout")`, with the
                line that was running.
                Default: with several nodes, 10 seconds for a command, and the caller's deadline for a query. On one
                node there is no limit, except that a command has 10 seconds from its first read of another partition.
                Example: `@app.command(timeout_s=30)`
                - A retry with the same idempotency key gets the same refusal. An enqueued command that times out
                  becomes a dead letter.
                - If one function calls another, only the outer function's limit applies.
                - Some code can't be interrupted, such as a long call into NumPy.
                - The liveness check and a cluster's followers wait this much longer before they treat a blocked node
                  as hung.
            refuses: Lists the codes of the function's refusals in its OpenAPI schema, so that a generated client
                knows them. Pass a list or a `StrEnum`, and include the codes of the functions that it calls.
                Default: none, so the schema allows any code.
                Example: `@app.command(refuses=["too_little"])`
                - If the function raises another code, Ropewalk logs a warning, and the caller still gets that
                  refusal. You need not list Ropewalk's own codes, such as `not_found`.
            unique_key: Makes an idempotency key identify one operation in the whole app. A call that reuses the key
                with other arguments is then refused with `key_reused`, on any number of partitions. Use it if callers
                never need one key for two operations, as when the key is a cart's id.
                Example: `@app.command(unique_key=True)`
                - The command's jobs and workflows derive `this_step().key` from the key and their arguments. So a
                  request that is resent after a restore gives them the same keys as before.
                - A key counts as used for `request_ids_for_s`, by default a day. Never reuse it later, or a payment
                  provider may skip the second charge as a duplicate.
                - On several partitions, most calls then span two partitions, which is slower.
                - The option has no effect when you `enqueue` the command.
        """

        def define(function: Callable[..., Any]) -> Command[Any, Any]:
            if internal and (needs is not None or owner is not None):
                mistake = (
                    "No caller can send an internal command, so `needs` and `owner` have no effect. Remove them."
                )
                raise AppUsageError(mistake, where=line_of(function))
            command: Command[Any, Any] = self._define(
                Command,
                function,
                name,
                partition_by,
                self.code.commands,
                needs=needs,
                owner=owner,
                timeout_s=timeout_s,
                refuses=refuses,
            )
            command.is_internal, command.has_unique_key = internal, unique_key
            return command

        return define if function is None else define(function)

    @overload
    def query(self, function: Callable[P, R], /) -> Query[P, R]: ...
    @overload
    def query(
        self,
        function: None = None,
        /,
        *,
        partition_by: str | None = None,
        name: str | None = None,
        needs: Permission | None = None,
        owner: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
        refuses: Iterable[str] | None = None,
    ) -> Callable[[Callable[P, R]], Query[P, R]]: ...
    def query(
        self,
        function: Any = None,
        /,
        *,
        partition_by: str | None = None,
        name: str | None = None,
        needs: Permission | None = None,
        owner: Mapping[str, str] | None = None,
        timeout_s: float | None = None,
        refuses: Iterable[str] | None = None,
    ) -> Any:
        """Define a query: a plain function with annotations, which reads tables and does no I/O.

        Args:
            partition_by: Names the parameter whose value selects the partition in which a call runs. See
                `App.command`.
            name: Sets the name in the query's route. See `App.command`.
            needs: Names the permission that a caller must have, by default `"read"`. See `App.command`.
            owner: Names the parameter in which a limited caller must pass its own value. See `App.command`.
            timeout_s: Limits the query's running time, not counting the time that it yields to other calls. See
                `App.command`.
            refuses: Lists the codes of the query's refusals in its OpenAPI schema. See `App.command`.
        """

        def define(function: Callable[..., Any]) -> Any:
            return self._define(
                Query,
                function,
                name,
                partition_by,
                self.code.queries,
                needs=needs,
                owner=owner,
                timeout_s=timeout_s,
                refuses=refuses,
            )

        return define if function is None else define(function)

    @overload
    def job(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> Job[P, R]: ...
    @overload
    def job(self, function: Callable[P, AsyncIterator[R] | Iterator[R]], /) -> Job[P, list[R]]: ...
    @overload
    def job(self, function: Callable[P, R], /) -> Job[P, R]: ...
    @overload
    def job(
        self,
        function: None = None,
        /,
        *,
        tries: int | None = None,
        at_once: int | None = None,
        rate: str | None = None,
        timeout_s: float | None = None,
        per: str | None = None,
        total_at_once: int | None = None,
        total_rate: str | None = None,
        priority: int = 0,
        after_archive: bool = False,
        reuse: Reuse | None = None,
        keep: timedelta | None = None,
        name: str | None = None,
        needs: Permission | None = None,
        owner: Mapping[str, str] | None = None,
    ) -> _JobDecorator: ...
    def job(
        self,
        function: Any = None,
        /,
        *,
        tries: int | None = None,
        at_once: int | None = None,
        rate: str | None = None,
        timeout_s: float | None = None,
        per: str | None = None,
        total_at_once: int | None = None,
        total_rate: str | None = None,
        priority: int = 0,
        after_archive: bool = False,
        reuse: Reuse | None = None,
        keep: timedelta | None = None,
        name: str | None = None,
        needs: Permission | None = None,
        owner: Mapping[str, str] | None = None,
    ) -> Any:
        """Define a job: a function with annotations that may do I/O. It is async, or runs in a thread.

        A job runs at least once, so pass `this_step().key` to other systems as an idempotency key. If it
        yields, `JobRun.watch` follows its items, and its result is their list.

        Args:
            tries: Sets the number of attempts, from 1 to 100. If the last one fails, the job becomes a dead letter,
                and waits for an operator. The pause between attempts begins at a second, and doubles up to ten
                minutes, or up to an hour if you set the option.
                Default: as many as fit into about eight hours, since payment providers keep idempotency keys for a
                day. It is 10 in a run whose schedule lacks `overlap="allow"`.
                Example: `@app.job(tries=5)`
                - A job that raises its own `Refuse` or `Rejected` ends without a retry. If it doesn't catch the
                  refusal of a call, it becomes a dead letter at once.
                - An attempt can set the next pause by raising `RetryAfter`. During a pause, the job occupies no
                  worker.
                - If the job is a workflow's step, the workflow's `on_failure` decides what follows the last attempt.
            at_once: Limits how many runs of this job are in progress in the whole cluster.
                Default: no limit, apart from each worker's own.
                Example: `@app.job(at_once=5)`
                - The limit is not a lock. If a worker is frozen or cut off for 15 seconds, its jobs start again on
                  other workers. Its own attempts continue until it notices, and their results are then refused.
            rate: Limits how many attempts of this job start in the whole cluster, including retries. With
                `"COUNT/PERIOD"`, at most `COUNT` start within any such period, and the others wait. The period is
                `s`, `m`, `h` or `d`, or a multiple, as in `"5/10s"`.
                Default: no limit.
                Example: `@app.job(rate="100/m")`
            timeout_s: Fails an attempt that takes longer. The job is then retried, as after an exception.
                Default: no limit.
                Example: `@app.job(timeout_s=30)`
                - A plain `def` keeps running after its timeout, even during the next attempt, because a thread can't
                  be cancelled. It then doesn't count toward `at_once`. Give its I/O timeouts too.
            per: Names one of the job's parameters. `at_once` and `rate` then apply separately to each value of that
                parameter. The values take turns, so one customer's backlog doesn't hold up the others.
                Default: none, so all runs share the limits.
                Example: `@app.job(at_once=1, per="customer")`
                - A command can give one value its own limits, with the job's `limit`.
            total_at_once: Limits how many runs are in progress for all values of `per` together, in the whole
                cluster. Each value with a waiting job starts one before any value starts a second.
                Default: no limit.
                Example: `@app.job(per="tenant", at_once=5, total_at_once=20)`
                - A turn is one start, whatever the job's duration, so a tenant with slow jobs occupies more of the
                  slots.
                - `priority` orders only the jobs of one value.
            total_rate: Limits how many attempts start for all values of `per` together, in the whole cluster. It is
                written like `rate`, and the values take turns.
                Default: no limit.
                Example: `@app.job(per="tenant", total_rate="500/m")`
            priority: Lets waiting jobs with a higher priority start first. The value is a 32-bit integer, and may be
                negative. `using(priority=…)` overrides it for one run.
                Example: `@app.job(priority=10)`
                - A job that is a step doesn't inherit its workflow's priority.
            after_archive: Delays a job or step until the record that asked for it is in the archive. Use it for an
                effect that the app must remember even if it loses its disk, such as a payout. After a restore to the
                archive's latest moment, the app repeats such work with the same idempotency key and arguments.
                Example: `@app.job(after_archive=True)`
                - Without a working archive, the work doesn't start, and `/health` says so. `app.test()` ignores the
                  option.
                - The work waits for the next upload. Uploads begin twice a second, and other nodes and workers learn
                  of one about a second later.
                - A step's `undo` waits too. For a child workflow only the start waits, so give its own steps the
                  option too.
                - After a restore from a backup, or with `--at`, the work may still be missing.
            reuse: Says what happens when you start a job or workflow with the key of a run that has ended. Until a
                run ends, every start with its key returns that run. A stuck workflow, or a job that has become a dead
                letter, has not ended.
                Default: none, so `using(key=…)` raises an error until you choose. For an HTTP `Idempotency-Key`, and
                for a call from `enqueue_in`, it is `"same"`.
                Example: `@app.job(reuse="never")`
                - `"never"` runs a key once, as for an order's charge or a webhook that may be resent days later. A
                  start returns the ended run while it is kept, even a cancelled one. After that, `start` raises
                  `Refuse("key_reused")`, and `enqueue` leaves a dead letter.
                - `"new"` starts a new run with a new `this_step().key`, as for a reindex or a weekly charge. If a
                  command enqueues the key of a job that has begun, the job runs once more afterwards.
                - With `"new"`, an HTTP request with the `Idempotency-Key` and arguments of a kept run is a retry. It
                  gets that run, and the header `Idempotent-Replayed` if that has ended. To start another, add a new
                  number, as in `?start_id=8217`.
                - `"same"` returns the ended run while it is kept. A later start begins a new run, usually with the
                  old `this_step().key`. `enqueue` replaces a cancelled run at once, as for a reminder that is set
                  again.
                - The option has no effect on a job that runs as a workflow's step, or from a schedule.
            keep: Sets how long an ended run of a job or workflow can be read and retried, from a day to ten years.
                Kept runs are on disk, and take no memory.
                Default: a day.
                Example: `@app.job(keep=timedelta(days=30))`
                - With `reuse="same"`, a key returns its ended run for as long. So does an HTTP `Idempotency-Key`.
                - A changed value applies to the runs that end afterwards. `forget` deletes a run sooner.
                - A child workflow follows the option of the workflow at the top. A job that is a step is kept for a
                  day, and its workflow keeps its result.
            name: Sets the name of the job's queue and routes, with which the ids of its runs begin. See
                `App.command`.
            needs: Names the permission that a caller must have, by default `"write"`. See `App.command`.
            owner: Names the parameter in which a limited caller must pass its own value. See `App.command`.
        """

        def define(function: Callable[..., Any]) -> Any:
            return self._define(
                Job, function, name, None, self.code.jobs, needs=needs, owner=owner,
                tries=tries, at_once=at_once, rate=rate,
                total_at_once=total_at_once, total_rate=total_rate,
                timeout_s=timeout_s, per=per, priority=priority, after_archive=after_archive, reuse=reuse,
                keep=keep,
            )  # fmt: skip

        return define if function is None else define(function)

    @overload
    def workflow(self, function: _WorkflowFunction[P, R], /) -> Workflow[P, R]: ...
    @overload
    def workflow(
        self,
        function: None = None,
        /,
        *,
        name: str | None = None,
        needs: Permission | None = None,
        owner: Mapping[str, str] | None = None,
        version: int = 1,
        oldest: int = 1,
        reuse: Reuse | None = None,
        keep: timedelta | None = None,
        on_failure: OnFailure | None = None,
        queued: Collection[str] = (),
        drop_unread: bool = False,
    ) -> Callable[[_WorkflowFunction[P, R]], Workflow[P, R]]: ...
    def workflow(
        self,
        function: Any = None,
        /,
        *,
        name: str | None = None,
        needs: Permission | None = None,
        owner: Mapping[str, str] | None = None,
        version: int = 1,
        oldest: int = 1,
        reuse: Reuse | None = None,
        keep: timedelta | None = None,
        on_failure: OnFailure | None = None,
        queued: Collection[str] = (),
        drop_unread: bool = False,
    ) -> Any:
        """Define a workflow: an async function that takes `flow: Flow`, and then parameters with annotations.

        It is replayed after each wait and crash. So put I/O, the clock and random numbers into steps, with `flow.do`.

        Args:
            name: Sets the name in the workflow's routes and in the ids of its runs. See `App.command`.
            needs: Names the permission that a caller must have, by default `"write"`. See `App.command`.
            owner: Names the parameter in which a limited caller must pass its own value. See `App.command`.
            version: Sets the version of new runs. Each run keeps the version that it started with, as `flow.version`.
                Raise it when you change the steps, and keep the old path under `if flow.version < 2:` for the runs
                that have begun.
                Example: `@app.workflow(version=2)`
                - A child workflow or a continuation gets its version from the code of the worker that begins it.
                - A worker takes only the runs from its `oldest` to its `version`. If no worker covers a run, as after
                  a rollback, the run waits, and `/health` lists it under `declined_jobs`.
            oldest: Sets the lowest version that this code can still run. Once `ropewalk workflow list --version 1`
                shows no unfinished run, add `oldest=2` and delete the old path.
                Example: `@app.workflow(version=2, oldest=2)`
                - A node refuses to start while runs with a lower version are unfinished or stuck.
                - Raise it in a later deploy than `version`, because old nodes keep starting runs until they are
                  replaced.
            reuse: Says whether the key of a run that has ended starts another run. See `App.job`.
            keep: Sets how long an ended run can be read and retried, by default a day. See `App.job`.
            on_failure: Says what happens when a step has used up its tries. With `"stuck"`, the run stops and waits
                for an operator, and nothing is undone. With `"compensate"`, `flow.do` raises `Rejected`, and the run
                is compensated unless your function catches that.
                Default: `"stuck"`, because a bug is no reason to refund an order.
                Example: `@app.workflow(on_failure="compensate")`
                - With `"compensate"`, Ropewalk also records an incident, since the step may have taken effect.
                - If a deploy changes the option, the new value applies to runs in progress, except to a step that is
                  already enqueued as a job. A child workflow follows its own option.
                - A workflow whose schedule lacks `overlap="allow"` must declare the option, since one stuck run holds
                  up all later runs.
            queued: Lists the names of signals that a run can receive more than once. Such signals wait in a queue,
                and each `flow.wait` for that name takes the next one.
                Default: none. A run then waits only once for each name, and only the first signal counts.
                Example: `@app.workflow(queued=["paid"])`
                - Two equal signals are both queued. If the sender may repeat itself, as a provider's webhook does,
                  send the signal from a command that you call with `using(key=payment_id)`. Over HTTP, send an
                  `Idempotency-Key`.
                - A signal that comes after a wait's timeout stays for the next wait. Each signal that is unread when
                  the run ends becomes an incident.
                - A run can have 1,000 unread signals. Then `run.answer` raises `Refuse("too_many")`, and a command's
                  signal becomes a dead letter.
                - If a run got stuck at its second wait for a name, add the name here, and retry the run.
            drop_unread: Makes `flow.continue_as_new` turn each unread signal into an incident, unless its name is in
                `queued`. Use it if each run waits for a name of its own, such as `approve-1`, which no later run
                would read.
                Default: `False`, so a run leaves all its unread signals to the next run.
                Example: `@app.workflow(drop_unread=True)`
                - A signal for the next run is dropped too, if it comes before the continuation.
        """

        def define(function: Callable[..., Any]) -> Any:
            return self._define(
                Workflow, function, name, None, self.code.workflows, needs=needs, owner=owner,
                version=version, oldest=oldest, reuse=reuse, on_failure=on_failure, queued=queued,
                drop_unread=drop_unread, keep=keep,
            )  # fmt: skip

        return define if function is None else define(function)

    def schedule(
        self,
        cron: str,
        *,
        tz: str = "UTC",
        missed: Literal["latest", "all", "none"] | None = None,
        overlap: Literal["skip", "wait", "allow"] | None = None,
        name: str | None = None,
    ) -> Callable[[S], S]:
        """Run a job, a workflow or a command on a schedule. The function takes `due: datetime`, or nothing.

        Args:
            cron: The minute, hour, day of the month, month and day of the week, as in "0 2 * * *".
            tz: Names the time zone of the cron line and of `due`, by its name in the tz database.
                Example: `@app.schedule("30 2 * * *", tz="Europe/Berlin")`
                - If daylight saving time skips 02:30, the function runs right after the gap. If 02:30 comes twice, it
                  runs once.
                - As in Debian's cron, a line whose minute or hour begins with `*` has no runs for the skipped hour,
                  and runs in both occurrences of the repeated hour.
            missed: Says which due times still run after an outage: only the `"latest"`, `"all"` of them, or `"none"`.
                A time counts as missed once it is a minute late.
                Default: `"all"` if the function takes `due` and is due at most 24 times a day, since each of its
                times has its own work. Otherwise `"latest"`.
                Example: `@app.schedule("0 7 * * *", missed="latest")`
                - With `"all"`, the missed runs start one after another, unless `overlap` is `"allow"`.
                - Times never run if they pass while the schedule is paused, or while you have rolled back to code
                  without it.
                - After a restore, the times since the backup count as missed. Their runs may start before overdue
                  timers and workflows, and so see other data than they did originally.
            overlap: Says what happens if the previous run is unfinished at a due time. `"skip"` leaves that time out,
                and `"allow"` starts another run. `"wait"` runs it once the previous run has ended or become a dead
                letter. If it is a minute late by then, it counts as missed.
                Default: `"wait"` if the function takes `due`, is due at most 24 times a day, and runs all missed
                times. Otherwise `"skip"`.
                Example: `@app.schedule("*/5 * * * *", overlap="allow")`
                - With `"skip"` or `"wait"`, one failing run holds up all later ones. So a job, or each step of a
                  workflow, has only 10 `tries` by default.
                - `ropewalk schedule run` starts a run even if the previous one is unfinished.
            name: Names the schedule. Each schedule of an app needs its own name, so a function's second schedule must
                have this option.
                Default: the function's name.
                Example: `@app.schedule("0 12 * * 6", name="saturday_digest")`
                - A schedule with another name is a new schedule. It is not paused, and has no missed times and no
                  previous run.
        """
        from ropewalk.coordination.jobs.schedules import Schedule, check_schedule, is_at_most_hourly

        try:
            check_schedule(ScheduleSettings("", cron, tz, missed or "latest", overlap or "skip"))
        except Rejected as error:
            raise AppUsageError(str(error)) from None

        def define(function: S) -> S:
            if function not in [*self.code.queued.values(), *self.code.commands.values()]:
                raise AppUsageError(
                    f"Put @app.schedule above an @app.job, @app.workflow or @app.command of {self.name}."
                )
            for parameter in function.signature.parameters.values():
                # As text, since other annotations may not be resolvable yet.
                is_due = parameter.name == "due" and "datetime" in str(parameter.annotation).lower()
                if not is_due and (parameter.name == "due" or parameter.default is parameter.empty):
                    mistake = f"A schedule can't supply `{parameter.name}`. Take `due: datetime`, or nothing."
                    raise AppUsageError(mistake, where=function.line)
            # With `due`, each time has its own work. A more frequent function would hardly catch up.
            needs_each_time = (
                "due" in function.signature.parameters and is_at_most_hourly(cron) and missed in (None, "all")
            )
            if needs_each_time:
                settings = ScheduleSettings(name or function.name, cron, tz, "all", overlap or "wait")
            else:
                settings = ScheduleSettings(name or function.name, cron, tz, missed or "latest", overlap or "skip")
            self._check_name(settings.name, self.code.schedules, "schedule")
            if isinstance(function, Workflow):
                from ropewalk.coordination.workflows.schedules import workflow_schedule

                if settings.overlap != "allow" and not function._declares_on_failure:
                    raise AppUsageError(
                        f"A stuck run of {function.name} would hold up its schedule. Declare "
                        '@app.workflow(on_failure="compensate") to go on at the next time, or on_failure="stuck" to '
                        "wait for an operator."
                    )

                def input_of(due: datetime) -> object:
                    return msgspec.json.decode(scheduled_call(function, due).arguments)

                schedule = workflow_schedule(function.name, cron, input_of=input_of)
                self.code.schedules[settings.name] = msgspec.structs.replace(schedule, settings=settings)
            else:
                self.code.schedules[settings.name] = Schedule(
                    settings, partial(scheduled_job, function, settings.overlap)
                )
            if isinstance(function, Command):
                function.is_scheduled = function.is_run_by_jobs = True
            return function

        return define

    @overload
    def event(self, kind: str, data: None = None) -> EventKind[None]: ...
    @overload
    def event(self, kind: str, data: type[R]) -> EventKind[R]: ...
    @overload
    def event(self, kind: str, data: object) -> EventKind[Any]: ...
    def event(self, kind: str, data: object = None) -> EventKind[Any]:
        """Declare a kind of event, and return the object that publishes it. The app then publishes no other kinds.

        Args:
            kind: The name by which subscribers and webhooks choose these events.
            data: The type of their data, such as a dataclass or a Pydantic model. By default they have none.
        """
        if not isinstance(kind, str) or not kind:
            raise AppUsageError('Name the kind of event, as in app.event("placed", Placed).')
        if (kind := str.__str__(kind)) in self.code.event_kinds:
            raise AppUsageError(f"The event {kind!r} is already declared. Declare it once.")
        declared = self.code.event_kinds[kind] = EventKind[Any](self.code, kind, data)
        return declared

    def subscribe(
        self,
        source: AppDefinitions | Service | KafkaTopic | str,
        *kinds: str,
        at: str | Sequence[str] = (),
        after: Mapping[str, int] | None = None,
        accept_missed: bool = False,
        api_key: str | Callable[[], str] | None = None,
        ca: str | Path | None = None,
        client_cert: str | Path | None = None,
        renamed_from: str | None = None,
        strict: bool = False,
        accept_dropped: Collection[str] = (),
        accept_converted: Collection[int] = (),
        name: str | None = None,
    ) -> Callable[[Callable[P, R]], Command[P, R]]:
        """Define an event handler: an internal command that runs exactly once for each event.

        It takes the event's subject, and optionally its data. It may also take the keyword-only parameters `kind`,
        `time`, `trace` and `migration`. The handler of a Kafka topic takes a message's key and value in their place,
        and `headers`, `partition` and `offset` instead of `migration`.

        Args:
            source: The app or service that publishes the events, or its name, or a `KafkaTopic`.
            *kinds: The kinds of event to handle. For a topic they are optional, and match the header `ce_type`.
            at: Gives the URL of a source that runs elsewhere, or a list of its nodes' URLs. Name only URLs that you
                trust, since the events that they send run your handlers.
                Default: none, so the source must run on the same nodes.
                Example: `@app.subscribe("sales", "sold", at="https://sales.example")`
                - All handlers of one source must have the same `at`, `after`, `accept_missed`, `renamed_from` and
                  `strict`.
                - You can change the URL, because the subscriber's position is stored under the source's name.
                - Over HTTP, an event's data has JSON types, and bytes arrive as base64.
                - A proxy in front of the source must pass on `POST /events/N/cursor`, so that the source retains
                  unread events.
            after: Maps a partition of the source to the number of the event after which the subscriber begins. A
                number below the subscriber's position repeats events, which is useful if you have rebuilt its state.
                Default: none. A new source is read from its first event, and a known source from the stored position.
                Example: `@app.subscribe("sales", "sold", after={"sales/0": 42})`
                - A number moves the position once, when it is first given. Removing the option, or going back to a
                  number that you used earlier, changes nothing.
                - If the source is restored without its subscriber, it reuses event numbers, so the subscriber stops
                  and logs why. Set `after` to the number of the backup's last event.
                - To read a recreated source from its first event, give it another name in your code, without
                  `renamed_from`.
            accept_missed: Skips the events that the source has deleted unread. Repair the subscriber's state first,
                and then start it once with this option. A new subscriber needs it too if the source no longer has its
                first event.
                Default: `False`, so the subscriber stops at such a gap.
                Example: `@app.subscribe("sales", "sold", accept_missed=True)`
                - The option holds for each partition until the subscriber has caught up. To accept a later loss,
                  start once without the option, and then with it.
                - While it holds, the subscriber doesn't stop for a recreated or restored source either. It logs a
                  warning, and skips the new events up to its old position.
            api_key: Gives the API key or token for this source, and for no other. The source's team creates it with
                `ropewalk access create billing --role subscriber`. One handler can give `api_key`, `ca` and
                `client_cert` for all handlers of a source.
                Default: none. No source gets the key in `ROPEWALK_API_KEY`, unless you pass it here.
                Example: `@app.subscribe("sales", "sold", at=SALES_URL, api_key=os.environ["SALES_KEY"])`
                - If you pass a function, it is called for each request, so it can return a renewed token. It runs on
                  the event loop, and must not block.
                - The source identifies a reader by the names of its app and its credential. So rotate the key,
                  instead of replacing it with a key of another name.
            ca: Names the file of the authorities that sign this source's certificate, such as the `ca.pem` of its
                cluster.
                Default: the file in `ROPEWALK_CA`, or else the system's authorities.
                Example: `@app.subscribe("sales", "sold", at=SALES_URL, ca="sales-ca.pem")`
            client_cert: Names the file with a private key and its certificate, as `ropewalk access certify` writes
                it. Restart the app after you replace the file.
                Default: the file in `ROPEWALK_CLIENT_CERT`, unless the source has an `api_key`.
                Example: `@app.subscribe("sales", "sold", at=SALES_URL, client_cert="billing.pem")`
            renamed_from: Gives the name under which this app has subscribed to a remote source so far. Both names
                then share one position, so you can roll back. You may remove the option once the new code has
                connected to the source.
                Default: none, so a source with a new name is read from its first event.
                Example: `@app.subscribe("sales", "sold", at=SALES_URL, renamed_from="sale")`
                - If you use `after`, rename its keys, and keep its numbers.
                - If you forget the option, the subscriber recognizes the feed that it has read before, and waits. To
                  repeat the events on purpose, pass `after={"sales/0": 0}`.
            strict: Makes an event a dead letter if its class or declared type lacks a field that has a default in the
                handler's type. That finds a misspelt field.
                Default: `False`, so a missing field gets its default, unless the source has renamed or dropped it.
                Example: `@app.subscribe("sales", "sold", strict=True)`
                - It also refuses a backlog from before a field existed. List such a field in `accept_dropped`.
            accept_dropped: Lists the fields with defaults that an event may lack without becoming a dead letter.
                During a field's rename, list both its names. Each handler has its own list, also that of a Kafka
                topic.
                Example: `@app.subscribe("sales", "sold", accept_dropped=["tip", "lines[].note"])`
                - A dot leads into a nested class, `[]` into the items of a list, and `{}` into the values of a dict.
            accept_converted: Lists the numbers of a remote source's migrations for which you have adapted this
                handler. If its migration 3 converts euros to cents, let the handler expect cents, and list 3.
                Default: none, so events become dead letters once the source converts a field of the handler.
                Example: `@app.subscribe("sales", "sold", at=SALES_URL, accept_converted=[3])`
                - Events from before migration 3 still have euros, so they become dead letters. To handle both, give
                  the handler the parameter `migration`, and convert the amount `if migration < 3`. You can then
                  deploy it before the source.
            name: Sets the name under which the handler's waiting calls and dead letters are stored. See
                `App.command`.
        """
        from ropewalk.app.callables.calls.event_handlers import EventSource, check_handler
        from ropewalk.events.source_credentials import source_credentials

        if not isinstance(accept_dropped, Collection) or not all(isinstance(each, str) for each in accept_dropped):
            raise AppUsageError('`accept_dropped` is a list of fields, as in accept_dropped=["tip"].')
        if isinstance(source, KafkaTopic):
            if any((at, api_key, ca, client_cert, renamed_from, strict, accept_converted)):
                raise AppUsageError(
                    "A topic takes only `after`, `accept_missed`, `accept_dropped` and `name`. See `KafkaTopic`."
                )
            given_topic = topic_source(source, kinds, after or {}, accept_missed)
            as_command = self.command(internal=True, name=name)

            def define_for_topic(function: Callable[P, R]) -> Command[P, R]:
                command = define_topic_handler(self.code.topic_handlers, given_topic, kinds, as_command, function)
                self.code.accepted_drops[command.name] = _names(accept_dropped)
                return command

            return define_for_topic
        source_name = source.name if isinstance(source, AppDefinitions | Service) else source
        if not kinds or not all(isinstance(each, str) and each for each in (source_name, *kinds)):
            raise AppUsageError('Name the source and the kinds of events, as in @app.subscribe(sales, "sold").')
        if not isinstance(at, Sequence) or not all(re.match("https?://.", str(each)) for each in _names(at)):
            raise AppUsageError('`at` is a URL such as "http://sales:8080", or a list of them.')
        for log, number in (after or {}).items():
            if (
                not re.fullmatch(rf"{re.escape(source_name)}/[0-9]+", str(log))
                or type(number) is not int
                or number < 0
            ):
                raise AppUsageError(f'`after` maps logs to event numbers, as in {{"{source_name}/0": 42}}.')
        if renamed_from is not None and not (at and isinstance(renamed_from, str) and renamed_from != source_name):
            raise AppUsageError("`renamed_from` is the former name of a source that has a URL in `at`.")
        if not isinstance(accept_converted, Collection) or not all(type(each) is int for each in accept_converted):
            raise AppUsageError("`accept_converted` lists the numbers of migrations, as in accept_converted=[2].")
        given = EventSource(
            source_name, at, dict(after or {}), accept_missed, renamed_from=renamed_from, is_strict=strict
        )
        credentials = source_credentials(api_key, ca, client_cert, has_url=bool(given.at), refusal=AppUsageError)

        def define(function: Callable[P, R]) -> Command[P, R]:
            if self.code.sources.get(source_name, given) != given:
                raise AppUsageError(
                    f"Give all handlers of {source_name} the same `at`, `after` and `accept_missed`, and the same "
                    "`renamed_from` and `strict`."
                )
            if credentials and self.code.source_credentials.get(source_name, credentials) != credentials:
                raise AppUsageError(f"Give `api_key`, `ca` and `client_cert` to only one handler of {source_name}.")
            for each in self.code.sources.values():
                if each.name != source_name and each.names & given.names:
                    raise AppUsageError(f"{each.name} and {source_name} would share a position. Use only one name.")
            for kind in kinds:
                if (other := self.code.handlers.get((source_name, kind))) is not None:
                    raise AppUsageError(f"{other.name} already handles {kind!r}. Let it enqueue further commands.")
            if isinstance(function, Function):
                raise AppUsageError("Put @app.subscribe on a plain function, which may enqueue this one.")
            check_handler(function)
            command = self.command(internal=True, name=name)(function)
            self.code.sources[source_name] = given
            if credentials:
                self.code.source_credentials[source_name] = credentials
            self.code.accepted_drops[command.name] = _names(accept_dropped)
            self.code.accepted_conversions[command.name] = [*accept_converted]
            self.code.handlers |= {(source_name, kind): command for kind in kinds}
            return command

        return define

    def around_job(self, hook: F) -> F:
        """Run each attempt of a job or a workflow's own step inside a hook, as in `around_job(flask.app_context)`.

        Django's connections need no hook.

        Args:
            hook: A function that yields once, or returns a context manager. It runs in the job's thread, unless it is
                async.
        """
        self.code.job_hooks.add(hook)
        return hook

    def invariant(self, function: F) -> F:
        """Define a check of the tables, which asserts or returns False. Tests and `ropewalk prove` run it."""
        if inspect.iscoroutinefunction(function) or signature_of(function).parameters:
            raise AppUsageError("An invariant is a plain function without parameters.", where=line_of(function))
        self.code.invariants.append(function)
        return function

    def _define(
        self,
        kind: Any,
        function: Any,
        name: str | None,
        partition_by: str | None,
        defined: dict[str, Any],
        **rules: Any,
    ) -> Any:
        if isinstance(function, Function) or not inspect.isfunction(inspect.unwrap(function)):
            decorator = f"@app.{kind.noun}" if issubclass(kind, QueuedFunction) else "@app.command or @app.query"
            raise AppUsageError(f"Put {decorator} on a plain function, and pass options by keyword.")
        name = name or function.__name__
        self._check_name(name, self.code.functions, "function")
        made = kind(function, self._reachable, name=name, partition_by=partition_by, **rules)
        made.app_name, made.code, made.app_commands = self.name, self.code, self.code.commands
        try:
            _ = made.codecs
        except AppUsageError as error:
            # A type may be defined further down. Opening the app tries again.
            if not isinstance(error.__cause__, NameError):
                raise
        defined[name] = made
        return made

    def _check_name(self, name: object, taken: Collection[str], kind: str) -> None:
        if not isinstance(name, str) or not _NAME.fullmatch(name):
            raise AppUsageError(
                f"The name of a {kind} has up to 64 ASCII letters, digits and underscores. "
                "It can't begin with a digit. Use `name=`."
            )
        if name in taken or name in self.code.dropped:
            why = "is listed in `dropped`" if name in self.code.dropped else "is already defined"
            raise AppUsageError(f"A {kind} named {name} {why}. Give this one another `name=`.")

    def _check_types(self) -> None:
        import_named_modules(self.code)
        for table in self.code.tables.values():
            check_sql_constraints(table)
        for function in self.code.functions.values():
            check_decorator_order(function)
        codecs = [codec for function in self.code.functions.values() for codec in function.codecs.values()]
        rows = [each.row_type for each in self.code.tables.values()]
        refuse_secret_defaults(rows + [cls for codec in codecs for cls in codec.classes])
        for event in self.code.event_kinds.values():
            _ = event.codec
        for each in self.code.chain.entries:
            parameters_of(each)
            if each.name in self.code.functions:
                raise AppUsageError(
                    f"Migration {each.number} can't rename a function, since the ids of its runs have its name. "
                    f"Pass name={each.target!r} to its decorator."
                )
        for table in self.code.tables.values():
            private = table.private_names
            for each in reversed(self.code.chain.entries):
                private |= {old for old, new in each.renamed.items() if new in private}
            self.code.private_names |= private
        for command in self.code.commands.values() if self.code.workflows else ():
            command.is_run_by_jobs = True

    @abstractmethod
    def _reachable(self) -> Backend:
        """Return the backend for the calls of this app's functions."""


def _names(given: str | Collection[str]) -> list[str]:
    return [given] if isinstance(given, str) else list(given)
