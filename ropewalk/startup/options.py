"""Every option of a node, declared once.

    NodeOptions ──► the keywords of `App.open` and `App.lifespan`, with their types and checks
                ──► the flags and variables of `ropewalk serve` and `ropewalk up`
                ──► docs/reference/configuration.md

To add an option, declare it here, read it in `startup.nodes`, and list it in the docstring of `App.open`.

Checked by: tests/startup/test_options.py
"""

import inspect
import logging
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import timedelta
from difflib import get_close_matches
from functools import cache
from typing import Annotated, Any, Final, Literal, TypedDict, TypeVar, cast, get_type_hints

from ropewalk.core.limits import PARTITIONS_MAX, REQUEST_IDS_BYTES_MAX, REQUEST_IDS_KEPT_S
from ropewalk.core.mailbox import Retention
from ropewalk.core.placement import REGION_PATTERN, REPLICAS
from ropewalk.errors import Rejected, invalid
from ropewalk.runtime.archive.limits import ARCHIVE_KEPT_S
from ropewalk.runtime.cluster.replica_mover import REPLACE_AFTER_S, Placement
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.retention import PERIOD_MAX_S, keep_request_ids
from ropewalk.runtime.shared_node import WAIT_S
from ropewalk.startup.option_types import (
    Databases,
    Duration,
    OneOf,
    Option,
    Period,
    Satisfying,
    Switch,
    Text,
    WholeNumber,
)
from ropewalk.storage.cache_budget import CACHE_MB_MAX, CACHE_VARIABLE

LOG = logging.getLogger("ropewalk")

F = TypeVar("F", bound=Callable[..., object])

_MIB: Final = 1_048_576


def _is_path(value: object) -> bool:
    return isinstance(value, str | os.PathLike)


class NodeOptions(TypedDict, total=False):
    """The options of a node by their Python keywords. The result of `resolve_options` has all of them."""

    # Data.

    partitions: Annotated[
        int | None,
        Option(
            "Partitions of an app's new data (default: 1). Existing data knows its own: see `ropewalk split`.",
            WholeNumber(1, PARTITIONS_MAX),
            example="4",
            flag="--partitions",
            commands="serve",
            notes="Existing data refuses a number that it never had. Give all first nodes of a cluster the same "
            "number. A process uses one core for all its partitions, so more cores need [workers or "
            "nodes](../guides/app-partitions.md#set-the-number) too.",
        ),
    ]
    ephemeral: Annotated[
        bool,
        Option(
            "On PostgreSQL: run as a disposable instance, with a new name and an empty folder.",
            Switch(),
            default=False,
            flag="--ephemeral",
            notes="It adds `ephemeral=on` to the engine's URL, so a platform's `DATABASE_URL` needs no editing. "
            "Other engines refuse it. No node of the cluster may have `checkpoints=off`. Web workers [share a "
            "node](web-frameworks.md#several-workers) only if they run the same code in the same web server. See "
            "[ephemeral instances](ephemeral-instances.md).",
        ),
    ]
    cache_mb: Annotated[
        int | None,
        Option(
            "Memory in which each worker caches stored data (default: 256, or less on a small machine). "
            f"Or set {CACHE_VARIABLE}.",
            WholeNumber(1, CACHE_MB_MAX),
            example="1024",
            flag="--cache-mb",
            notes="All apps of a process share one cache. Embedded apps read this variable too. On a small machine, "
            "the default is a quarter of the machine's or container's memory, divided by `--workers` and `--nodes`, "
            "but at least 8. See [when to raise it](../guides/large-state.md#the-cache).",
        ),
    ]
    archive: Annotated[
        str | os.PathLike[str] | None,
        Option(
            "Copy all changes to a folder or s3://BUCKET/PREFIX within seconds, for `ropewalk restore --at`.",
            Satisfying(_is_path, "a folder or s3://BUCKET/PREFIX"),
            example='"s3://backups/shop"',
            flag="--archive",
            metavar="WHERE",
            notes="S3 needs the extra `s3`. In a cluster, give all nodes the same archive. With `access`, the "
            "archive is encrypted, so switching `access` on or off needs a new archive. **Run a trial copy of your "
            "data without this option**, or the archive may take the copy for the original's replacement. See [the "
            "archive](archive.md).",
        ),
    ]
    archive_keep: Annotated[
        timedelta | None,
        Option(
            "How far back the archive can restore, as in 12h or 90d.",
            Period(),
            default=timedelta(seconds=ARCHIVE_KEPT_S),
            example="timedelta(days=90)",
            flag="--archive-keep",
            metavar="PERIOD",
            needs="archive",
            notes="A running node [deletes older data](archive.md#retention-encryption-and-purges) up to about a day "
            "later. Purged data stays in the archive until then. Shortening the period begins [a new "
            "timeline](archive.md#outages-and-timelines).",
        ),
    ]
    request_ids_for_s: Annotated[
        float,
        Option(
            "How long a retry with the same Idempotency-Key gets the first reply.",
            Duration(1, PERIOD_MAX_S),
            default=REQUEST_IDS_KEPT_S,
            example="3600",
            flag="--request-ids-for",
            part_of="request_ids",
            notes="In a cluster, the setting of a partition's leader counts. A retry after this period takes effect "
            "again. The period also applies to the claims of [`unique_key`](commands.md#unique_key), and to "
            "[repeated imports](imports.md#runs-of-an-import).",
        ),
    ]
    request_ids_mib: Annotated[
        int,
        Option(
            "The most that a partition stores of request ids and their replies. Beyond it the oldest are forgotten.",
            WholeNumber(1, 2**40),
            default=REQUEST_IDS_BYTES_MAX // _MIB,
            example="512",
            flag="--request-ids-mib",
            part_of="request_ids",
            notes="An id takes 28 bytes plus its reply, and up to three times that on disk. If this limit [shortens "
            "the period](../concepts/exactly-once.md#how-long-request-ids-are-kept), the node's log and `/health` "
            "warn. In a cluster, the setting of a partition's leader counts.",
        ),
    ]

    # Access.

    access: Annotated[
        str | os.PathLike[str] | None,
        Option(
            "Require a credential, with a folder of `ropewalk access init` or a secret of `ropewalk access pack`.",
            Satisfying(_is_path, "an access folder, or the string that `ropewalk access pack` prints"),
            example='os.environ["ROPEWALK_ACCESS"]',
            flag="--access",
            metavar="FOLDER",
            variable="ROPEWALK_ACCESS",
            is_secret=True,
            notes="In an embedded app it guards `app.router`, `app.asgi` and `port`, but not calls from your own "
            "code. `app.router` needs a [strict folder](access.md#strict-folders), as a new one is. Such a folder "
            "marks the data as secured, which then opens only with this option or [`no_access`](#no_access). "
            "Idempotency keys from before you [turned the option "
            "on](../guides/access-control.md#switch-it-on-for-a-running-cluster) don't match afterwards. The option "
            "also encrypts the [`archive`](#archive). See [access control](../guides/access-control.md).",
        ),
    ]
    no_access: Annotated[
        bool,
        Option(
            "Serve data that was secured with --access to everybody.",
            Switch(is_strict=False),
            default=False,
            flag="--no-access",
            notes="Without this option or `access`, secured data doesn't open. Data that you restore from its "
            "backups is [secured too](access.md#strict-folders). You can't combine this option with `access`.",
        ),
    ]

    # Work and other databases.

    work: Annotated[
        bool,
        Option(
            "Run no jobs here: leave them to `ropewalk work`.",
            Switch(is_strict=False),
            default=True,
            example="False",
            flag="--no-work",
            commands="serve",
            notes="That is the effect of `work=False`. By default a node runs its app's jobs and workflows. With "
            "`work=False`, it leaves both to [workers](jobs.md#workers). Scheduled and internal commands still run "
            "on the nodes.",
        ),
    ]
    link: Annotated[
        str | Mapping[str, str] | None,
        Option(
            "Take followed tables and enqueued calls from postgresql://USER@HOST/DATABASE: see `ropewalk link`. "
            "`off` ends a link.",
            Databases(),
            example='"postgresql://shop@db/shop"',
            flag="--link",
            metavar="[APP=]URL",
            commands="serve",
            variable="ROPEWALK_LINK",
            notes="For several apps, pass a dict of URLs by the apps' names. On the command line, repeat `--link "
            "APP=URL`. An app has one link. `ropewalk serve` needs an explicit `--engine` with a link. `off` is "
            "refused while the app follows a table. If a linked app starts without the option, it runs, and "
            "[`/health` warns](link.md#monitoring). See [the link](link.md).",
        ),
    ]
    mirror: Annotated[
        str | Mapping[str, str] | None,
        Option(
            "Keep an app's tables in sqlite:FILE or postgresql://USER@HOST/DATABASE. May be repeated.",
            Databases(),
            example='"sqlite:reports.db"',
            flag="--mirror",
            metavar="[APP=]URL",
            commands="serve",
            variable="ROPEWALK_MIRROR",
            notes="For several apps, pass a dict of URLs by the apps' names. On the command line, repeat `--mirror "
            "APP=URL`. The variable has one such value a line. Give all nodes the same option. PostgreSQL needs the "
            "extra `postgresql`. A SQLite file is on the leader's machine, so use PostgreSQL with several machines. "
            "Serve a copied folder without the option, or the copy can take over the mirror. See [a node's "
            "mirror](sql.md#a-nodes-mirror).",
        ),
    ]
    mirror_private: Annotated[
        bool,
        Option(
            "With --mirror: include private fields and secrets.",
            Switch(),
            default=False,
            flag="--mirror-private",
            commands="serve",
            notes="It needs [`mirror`](#mirror). Anybody who can read the mirror's database can then read [these "
            "fields](sql.md#private-fields).",
        ),
    ]

    # The process.

    telemetry: Annotated[
        bool,
        Option(
            "Keep traces for the console, and export traces, metrics and logs as OpenTelemetry's variables ask.",
            Switch(),
            default=False,
            notes="`ropewalk serve` always does. Without the option, an embedded app ignores those variables, but "
            "your program's own tracer provider still exports Ropewalk's spans. Of an embedded app's logs, only "
            "those of the logger `ropewalk` are exported. See "
            "[tracing](../guides/tracing.md#inside-your-own-program).",
        ),
    ]
    liveness_timeout_s: Annotated[
        float,
        Option(
            "Print the stacks and exit if code blocks the node for this long beyond its timeout_s (default: 0, "
            "never).",
            Duration(0, 86_400),
            default=0,
            example="60",
            flag="--liveness-timeout",
            variable="ROPEWALK_LIVENESS_TIMEOUT",
            notes="The whole process exits with code 1, so that its supervisor can restart it. The check watches the "
            "app's event loop: your server's under `lifespan`, and the background thread's under `start()`. Under "
            "gevent, any greenlet that blocks counts, and `timeout_s` adds no time. A process that is frozen for "
            "this long may exit when it wakes. So don't set it on [a platform that throttles idle "
            "instances](hosting-platforms.md#idle-instances). One call into C that holds the GIL for this long ends "
            "the process even within its `timeout_s`. [A start's check of rows](migrations.md#the-starts-check) ends "
            "it only if one row takes this long.",
        ),
    ]

    # A cluster.

    region: Annotated[
        str,
        Option(
            "In a cluster: this node's region. A partition's replicas go to different ones.",
            Text("letters, digits, and . _ - as in eu-west-1", f"({REGION_PATTERN})?"),
            default="",
            example='"eu-west-1"',
            flag="--region",
            part_of="placement",
            notes="Replicas of the state are spread over regions first, and then over machines, as far as possible. "
            "The log's copies follow [the tags of the NATS servers](../guides/clusters.md#several-regions), which "
            "you must set before the first start. "
            "[A home region](clusters.md#home-regions) decides where the leaders run.",
        ),
    ]
    machine: Annotated[
        str,
        Option(
            "In a cluster: this node's machine (default: its host name). Replicas go to different ones.",
            Text("a name"),
            default="",
            example='"rack-1"',
            flag="--machine",
            metavar="NAME",
            needs_cluster=True,
            part_of="placement",
            notes="Give containers on one host the same value, since each has a host name of its own.",
        ),
    ]
    state_replicas: Annotated[
        int,
        Option(
            "In a cluster: how many nodes hold each partition's state. The engine replicates the logs itself.",
            WholeNumber(1, 1_000),
            default=REPLICAS,
            example="2",
            flag="--state-replicas",
            needs_cluster=True,
            part_of="placement",
            notes="The highest value among the nodes counts. With fewer replicas no write is lost, but a takeover "
            "may have to load the state.",
        ),
    ]
    replace_after_s: Annotated[
        float,
        Option(
            "In a cluster: how long a node may be down before the others take its replicas.",
            Duration(1, 10**9),
            default=REPLACE_AFTER_S,
            example="60",
            flag="--replace-after",
            needs_cluster=True,
            part_of="placement",
            notes="A node that returns later joins the cluster again. `ropewalk drain --empty` waits up to this long "
            "for a node that is down and should receive replicas.",
        ),
    ]

    # Checks.

    check_rows: Annotated[
        Literal["all", "sample"],
        Option(
            "The rows that a start converts first, if a migration can fail on one. Use `sample` after `ropewalk "
            "schema check` has passed.",
            OneOf(("all", "sample")),
            default="all",
            example='"sample"',
            flag="--check-rows",
            commands="serve",
            variable="ROPEWALK_CHECK_ROWS",
            notes="With `sample`, the start converts only the first and last 100 rows of a table in each partition. "
            "If another row fails later, it stays as it is, and `/health` names it. Some changes [still read all "
            "rows](migrations.md#check-only-a-sample). In a cluster, `sample` also makes a new node [copy fewer "
            "partitions](deploys.md#the-check-of-a-new-node).",
        ),
    ]
    check: Annotated[
        bool | None,
        Option(
            "Apply every record in a second process too, and stop if the results differ.",
            Switch(is_strict=False),
            default=False,
            flag="--check",
            commands="serve",
            notes="The node stops with `NotDeterministic` at [the first "
            "difference](../guides/fault-injection.md#clocks-random-values-and-changes-in-place). On the engine "
            "`memory:`, `open_node` makes this check by default, but `app.open` and `ropewalk serve` don't.",
        ),
    ]
    accept_replay: Annotated[
        bool,
        Option(
            "Start although a replay gives other replies than callers got. Use it only if an error says so.",
            Switch(is_strict=False),
            default=False,
            flag="--accept-replay",
            notes="Start with it only once. [The causes](../guides/service-versioning.md#shop-is-not-deterministic) "
            "are a state machine that is not deterministic, or a rule that changed without a new `version`.",
        ),
    ]

    # An embedded app.

    port: Annotated[
        int | None,
        Option(
            "Serve the console and the other routes of `app.asgi` on this port, in a program without an ASGI server.",
            WholeNumber(1, 65_535),
            example="8081",
            notes="Of several web workers, the one that runs the node listens. If another worker takes over, it "
            "opens the same port. The start fails if the port is in use. With `access`, the port requires "
            "credentials, and uses the access folder's TLS settings.",
        ),
    ]
    host: Annotated[
        str,
        Option(
            "The address on which `port` listens.",
            Text('an address, such as "127.0.0.1"'),
            default="127.0.0.1",
            example='"10.0.0.5"',
            needs="port",
            notes="Callers on other machines also need [`access`](#access) or [`allow`](#allow).",
        ),
    ]
    allow: Annotated[
        Callable[[Any], bool | Awaitable[bool]] | None,
        Option(
            "A function that must return True for each request to `port`.",
            Satisfying(callable, "a function of the request"),
            example="is_staff",
            needs="port",
            notes="The function may be async. Without it, only requests from this machine that have no forwarding "
            "headers are admitted, or with `access` those that have a credential. With both options, a request must "
            "pass both checks. **Behind a local proxy that adds no forwarding headers, [every request counts as "
            "local](web-frameworks.md#who-reaches-ops).**",
        ),
    ]
    imports: Annotated[
        bool,
        Option(
            "Let the callers of `port` run `ropewalk import`, and so any command that is not internal.",
            Switch(),
            default=False,
            needs="port",
        ),
    ]
    wait_s: Annotated[
        float,
        Option(
            "How long a start waits for a process that has the node's folder and can't share it.",
            default=WAIT_S,
            example="30",
            notes="The start fails if that process hasn't ended by then. `ropewalk serve` never shares its folder, "
            "and neither does [another program with other code](web-frameworks.md#several-workers).",
        ),
    ]

    # The arguments of `open_node`, which checks them.

    placement: Annotated[
        Placement | None,
        Option(
            "`region`, `machine`, `state_replicas` and `replace_after_s` as one object.",
            example="Placement(replicas=2)",
            notes="Import `Placement` from `ropewalk.runtime`. Its fields have the names of these options, except "
            "that `state_replicas` is `replicas`.",
        ),
    ]
    request_ids: Annotated[
        Retention | None,
        Option(
            "`request_ids_for_s` and `request_ids_mib` as one object.",
            example="keep_request_ids(for_s=3600)",
            notes="Import `keep_request_ids` from `ropewalk.runtime`. It takes `for_s`, and the size in bytes as "
            "`bytes_max`.",
        ),
    ]
    bounds: Annotated[
        Bounds | None,
        Option(
            "The limits of each partition's queue and snapshots, for tests.",
            example="Bounds(queue_requests_max=10)",
            notes="Import `Bounds` from `ropewalk.runtime`.",
        ),
    ]
    clock_ns: Annotated[
        Callable[[], int] | None,
        Option(
            "A clock in place of the system's, for tests. It returns nanoseconds since 1970.", example="clock.now_ns"
        ),
    ]


_HINTS: Final = get_type_hints(NodeOptions, include_extras=True)

OPTIONS: Final[Mapping[str, Option]] = {name: hint.__metadata__[0] for name, hint in _HINTS.items()}


def resolve_options(given: Mapping[str, Any]) -> NodeOptions:
    """Return all options, with defaults for those that are missing or None. Raises Rejected for an invalid one."""
    present = {name: value for name, value in given.items() if value is not None}
    for name in present:
        _check_option(name, present)
    values = {name: option.default for name, option in OPTIONS.items()} | present
    # For these, None is a value: `work=None` runs no jobs.
    values |= {name: value for name, value in given.items() if OPTIONS[name].values == Switch(is_strict=False)}
    options = cast(NodeOptions, values)
    combined = {OPTIONS[name].part_of for name in present}
    if "placement" in combined:
        options["placement"] = Placement(
            options["state_replicas"], options["region"], options["machine"], options["replace_after_s"]
        )
    if "request_ids" in combined:
        options["request_ids"] = keep_request_ids(options["request_ids_for_s"], options["request_ids_mib"] * _MIB)
    return options


def _check_option(name: str, present: Mapping[str, object]) -> None:
    option = OPTIONS[name]
    if option.needs and option.needs not in present:
        raise Rejected(f"`{name}` needs `{option.needs}`.")
    if option.part_of in present:
        raise Rejected(f"`{option.part_of}` includes `{name}`. Pass only one of them.")
    if expected := option.values.expected(present[name]):
        if option.is_secret:
            raise Rejected(f"Invalid {name} ({type(present[name]).__name__}). Use {expected}.")
        raise invalid(name, present[name], expected)


def takes_node_options(method: F) -> F:
    """Spell out a method's `**options` in its signature, for `help` and `inspect`."""
    signature = inspect.signature(method)
    *own, rest = signature.parameters.values()
    keywords = [
        inspect.Parameter(name, rest.KEYWORD_ONLY, default=option.default, annotation=_HINTS[name].__origin__)
        for name, option in OPTIONS.items()
    ]
    vars(method)["__signature__"] = signature.replace(parameters=[*own, *keywords, rest])
    return method


def check_keywords(method: Callable[..., object], given: Iterable[str]) -> None:
    """Raise TypeError if a method that `takes_node_options` was given any other keyword."""
    for name in given:
        if name in OPTIONS:
            continue
        parameters = inspect.signature(method).parameters.values()
        valid = sorted(each.name for each in parameters if each.kind is each.KEYWORD_ONLY)
        similar = get_close_matches(name, valid, n=1)
        hint = f" Did you mean {similar[0]!r}?" if similar else ""
        raise TypeError(
            f"{method.__qualname__}() got an unexpected keyword argument {name!r}.{hint} "
            f"Its keywords are: {', '.join(valid)}."
        )


def warn_of_ignored_variables(given: Mapping[str, object]) -> None:
    """Warn of each variable that is set for an option which an embedded app was not given."""
    decided = {name for name, value in given.items() if value is not None}
    if given.get("no_access"):
        decided.add("access")
    for name, option in OPTIONS.items():
        if option.variable and os.environ.get(option.variable, "").strip() and name not in decided:
            _warn_once(option.variable, name)


@cache
def _warn_once(variable: str, keyword: str) -> None:
    LOG.warning(
        "%s is set, but an embedded app ignores it. Pass `%s=` to `app.open` or `app.lifespan`.", variable, keyword
    )
