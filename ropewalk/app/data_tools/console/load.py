"""The section on an app's load: by partition, by key, and whether to split.

Keys are the app's data. They are shown to callers who may open its tables, and masked as those are.

Checked by: tests/console/test_load.py
"""

from functools import partial

from ropewalk.app.callables.calls.load import KeyRuns
from ropewalk.app.callables.registry import apps_among
from ropewalk.app.data_tools.console.load_reports import gather_reports
from ropewalk.app.data_tools.console.split_advice import AppLoad, KeyLoad, load_of
from ropewalk.app.database.store.keys import InvalidKey, decode_key
from ropewalk.console.formatting import DASH, number
from ropewalk.console.layout import table
from ropewalk.console.limits import ROWS_PAGE
from ropewalk.console.markup import Child, Markup, el, joined
from ropewalk.console.masking import is_secret, masked_text
from ropewalk.console.pages.request import Asked, Desk
from ropewalk.coordination.private_fields import HIDDEN
from ropewalk.core.partitioning import count_of


async def app_load(desk: Desk, asked: Asked, app: str) -> AppLoad:
    """Return an app's load, with the keys that the caller may see."""
    node, sees_keys = desk.sources.services[app], desk.permissions.may_open(asked.entered.caller, "tables")
    return load_of(
        await gather_reports(desk, app),
        app=app,
        count=count_of(node.partitioning),
        url=node.cluster.url or "URL",
        text_of=partial(_text_of, desk, app) if sees_keys else lambda _: None,
    )


def load_section(load: AppLoad) -> Markup:
    """Render the result of `app_load`."""
    reason = [el("code", part) if at % 2 else part for at, part in enumerate(load.advice.reason.split("`"))]
    partitions: list[tuple[Child, ...]] = [
        (
            each.partition,
            each.leader or "nobody",
            _percent(each.leader_cpu),
            _rate(each.runs_per_s),
            *map(_percent, (each.share, each.busiest_key_share, each.spanning_share)),
        )
        for each in load.partitions[:ROWS_PAGE]
    ]
    titles = "Partition", "Process", "Its core", "Calls/s", "Of the app", "Busiest key", "Use other keys"
    return joined(
        [
            el("h2", "Load"),
            el("p", reason, class_="flag" if load.advice.verdict != "not_busy" else None),
            el("pre", load.advice.command) if load.advice.command else None,
            el("p", "Commands, queries and their reruns in the last minute, estimated from a sample.", class_="lead"),
            table(titles, partitions, caption="Load by partition", numbers=range(2, 7)),
        ]
    )


def keys_section(load: AppLoad) -> Markup:
    """Render the busiest keys."""
    rows = [(_key(each), each.partition, _rate(each.runs_per_s), _percent(each.share)) for each in load.keys]
    keys = table(("Key", "Partition", "Calls/s", "Of its partition"), rows, caption="Keys", numbers=(1, 2, 3))
    return joined([el("h2", "Busiest keys"), keys if rows else el("p", "No key stands out.", class_="lead")])


def _text_of(desk: Desk, app: str, key: KeyRuns) -> str | None:
    tables = apps_among(desk.sources.services)[app].tables
    # An argument that is no row's key may be anything, such as a password.
    if not key.tables or not key.tables <= tables.keys():
        return None
    names = key.parameters | {tables[name].key[0] for name in key.tables}
    if names & desk.sources.private[app] or any(map(is_secret, names)):
        return None
    try:
        [text] = map(str, decode_key(bytes.fromhex(key.key)))
    except InvalidKey, ValueError:
        return None
    return text if masked_text(text) == text else None


def _key(load: KeyLoad) -> Child:
    if load.key is None:
        return HIDDEN if load.has_key else "calls without a key"
    return el("code", load.key if load.key.isprintable() and load.key else repr(load.key))


def _percent(share: float) -> str:
    return f"{share:.0%}" if share else DASH


def _rate(per_s: float) -> str:
    return f"{per_s:.1f}" if 0 < per_s < 10 else number(round(per_s))
