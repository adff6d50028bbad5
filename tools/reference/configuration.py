"""The page on configuration, from the declarations of a node's options.

Checked by: tests/startup/test_options.py
"""

import re
from datetime import timedelta
from typing import Final

import click

from ropewalk.cli.launch.serve import serve
from ropewalk.startup.option_types import Duration, OneOf, Option, WholeNumber
from ropewalk.startup.options import OPTIONS
from tools.reference.markdown import table

_INTRODUCTION: Final = """\
# Configuration

A node has the same options under `ropewalk serve`, `app.lifespan` and `app.open`. These lines are equivalent:

```text
ropewalk serve shop:app --engine sqlite:data --archive backups --liveness-timeout 60
app.lifespan("sqlite:data", archive="backups", liveness_timeout_s=60, telemetry=True)
```

The command line and embedded apps read the same variables. A flag or keyword overrides its variable. A start is
refused if `ROPEWALK_ACCESS` is set but empty. An embedded app on `memory:` takes no link or mirror from a variable.
"""

_ARGUMENTS: Final = """\
## Options

### `engine`

Default: none in Python, where it is the required first argument. On the command line it is `--engine`, for which
`ropewalk serve` defaults to `sqlite:NAME-data`.

The URL of the storage: `sqlite:FOLDER`, `postgresql://HOST/DATABASE`, `nats://HOST,HOST,HOST` or `memory:`.

```py
app.open("sqlite:/var/lib/shop/data")
```

[Engine URLs](../operations/clusters.md#engine-urls) has the options within each URL.

### `together`

Default: none. It takes a list of apps and services, whose names must all differ.

Run other apps and services on the same node. They can then [subscribe to each other's events](events.md), and
[enqueue each other's functions](events.md#functions-of-other-apps).

```py
app.open(engine, together=[mail])
```

- Don't open or connect the listed apps yourself. They are open for as long as `app` is.
- `asgi()` works only for `app`, and not for the listed apps.
- `partitions`, `port` and `imports` apply only to `app`. So does a single URL in `link` or `mirror`.
  `work` applies to all apps, but not to a listed `Service`. The other options apply to the whole node.
- To check a deploy, check each app, and name the others: `ropewalk schema check shop:app --together mail:app`.

On the command line, list all apps: `ropewalk serve shop:app mail:app`. Each then has its name as [a path
prefix](../operations/deployment.md#several-apps-on-one-port).
"""

_ARGUMENT_ROWS: Final = (
    ("[`engine`](#engine)", "`--engine`", "", "required in Python"),
    ("[`together`](#together)", "", "", "none"),
)

_CODE: Final = re.compile(r"`[^`]*`|(--[a-z-]+|https://[a-z.]+[a-z]|\b[a-z0-9]+:[/A-Z][/@A-Z]+|\b\w+_\w+)")
"""Matches a flag, URL or identifier in a flag's help, unless it is already in backticks."""

_STATED_DEFAULT: Final = re.compile(r" \(default: ([^)]*)\)")


def configuration_page() -> str:
    """Return the text of the page."""
    rows = [
        (f"[`{name}`](#{name})", _code(option.flag), _code(option.variable), _default(option))
        for name, option in OPTIONS.items()
    ]
    overview = table(("Python keyword", "flag", "variable", "default"), [*_ARGUMENT_ROWS, *rows])
    sections = [_section(name, option) for name, option in OPTIONS.items()]
    return "\n".join([_INTRODUCTION, overview, _ARGUMENTS, *sections, _server_flags()])


def _section(name: str, option: Option) -> str:
    facts = [f"Default: {_default(option)}."]
    if isinstance(option.values, WholeNumber | Duration | OneOf):
        facts.append(f"It takes {option.values.expected(None)}.")
    if option.needs:
        facts.append(f"It needs `{option.needs}`.")
    if option.part_of:
        facts.append(f"It can't be combined with [`{option.part_of}`](#{option.part_of}), which includes it.")
    keywords = ", ".join(f"{each}={OPTIONS[each].example}" for each in (option.needs, name) if each)
    example = f"```py\napp.open(engine, {keywords})\n```"
    paragraphs = [f"### `{name}`", " ".join(facts), _markdown(option.description), example, option.notes]
    return "\n\n".join(filter(None, paragraphs)) + "\n"


def _server_flags() -> str:
    listed = {"--engine", *(option.flag.partition("/")[0] for option in OPTIONS.values())}
    flags = [each for each in serve.params if isinstance(each, click.Option) and not each.hidden]
    introduction = (
        "## Only on the command line\n\nAn embedded app leaves its listener and its processes to your web server. So "
        "these flags of `ropewalk serve` have no keyword. "
        "The keywords `host` and `port` open a port for operators only.\n"
    )
    return "\n".join([introduction, *(_flag_section(each) for each in flags if each.opts[0] not in listed)])


def _flag_section(flag: click.Option) -> str:
    default = "off" if flag.is_flag else f"`{flag.default}`" if flag.show_default else "not set"
    return f"### `{flag.opts[0]}`\n\nDefault: {default}.\n\n{_markdown(flag.help or '')}\n"


def _default(option: Option) -> str:
    if stated := _STATED_DEFAULT.search(option.description):
        return stated[1]
    match option.default:
        case None | "":
            return "not set"
        case timedelta(days=days):
            return f"{days} days"
        case str(text):
            return f'`"{text}"`'
        case float(seconds):
            return f"`{seconds:g}`"
        case other:
            return f"`{other}`"


def _markdown(help_text: str) -> str:
    return _CODE.sub(lambda match: _code(match[1]) or match[0], _STATED_DEFAULT.sub("", help_text))


def _code(text: str | None) -> str:
    return f"`{text}`" if text else ""
