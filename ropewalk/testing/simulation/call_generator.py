"""Generation of calls of an app's commands and queries from their signatures.

An argument is new, or is taken from a row or an earlier reply. Keys, and fields with the parameter's name, are tried
first. A source is chosen more often when its calls succeed, so calls soon get past `not_found`.

Checked by: tests/app/proving/test_prove.py
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache
from itertools import cycle
from random import Random
from typing import Any, Final

import msgspec

from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.rows.arguments.codecs import INVALID, Codec
from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.errors import Rejected
from ropewalk.testing.simulation.value_generator import make, make_json

Source = tuple[str, str]
"""A table, or the replies of a function, and a field."""

Used = list[tuple[str, str, Source]]
"""The function, the parameter and the source of each argument of a call."""

_NEW: Final = ("", "")
_TRIES_MAX: Final = 50
_DEFAULTS: Final = 0.4
_SUFFIXED: Final = 0.7
_codec_of: Final = lru_cache(64)(Codec)


def values_of(codec: Codec, random: Random) -> Iterator[Any]:
    """Yield some random values of a type, or none if it accepts none that can be made."""
    for attempt in range(_TRIES_MAX):
        with suppress(Rejected, *INVALID):
            if attempt % 2:
                yield codec.load(codec.dump(make(codec.type, random)))
            else:
                yield codec.load(msgspec.json.encode(make_json(*codec.json_schema, random)))


def foreign_handlers(code: Registry) -> dict[str, list[str]]:
    """Return the kinds that each handler names, of another source or a topic. An app's own events are real."""
    kinds: dict[str, list[str]] = {}
    for (source, kind), handler in code.handlers.items():
        if source != code.name or code.sources[source].at:
            kinds.setdefault(handler.name, []).append(kind)
    for name, topic in code.topic_handlers.items():
        kinds[name] = [kind for kind, handler in topic.handlers.items() if kind and handler.name == name]
    return kinds


class CallGenerator:
    """Arguments for one run's calls. `rows` has each table's rows as JSON values: the caller updates it.

    Most new strings end with `suffix`, if their type allows it. `used` has the sources of the last arguments.
    """

    def __init__(self, code: Registry, random: Random) -> None:
        self._code, self._random = code, random
        self.rows: dict[str, Sequence[Mapping[str, Any]]] = {}
        self._replies: defaultdict[str, list[Mapping[str, Any]]] = defaultdict(list)
        self._tried = Counter[tuple[str, str, Source]]()
        self._succeeded = Counter[tuple[str, str, Source]]()
        self.used: Used = []
        self.suffix = ""
        self._kinds = foreign_handlers(code)
        self.now = datetime(2027, 1, 1, tzinfo=UTC)
        """The time of generated events. The caller may update it."""

    def arguments_for(self, function: Function[Any, Any]) -> dict[str, Any]:
        """Return valid arguments as JSON values. Raises Rejected if none can be made for a parameter."""
        arguments: dict[str, Any] = {}
        chosen: dict[str, Mapping[str, Any]] = {}
        self.used = []
        for name, parameter in function.signature.parameters.items():
            if function.name in self._kinds:
                # An event supplies every parameter.
                generate = self._attribute if parameter.kind is parameter.KEYWORD_ONLY else self._argument
                arguments[name] = generate(function, name, chosen)
            elif parameter.default is parameter.empty or self._random.random() >= _DEFAULTS:
                arguments[name] = self._argument(function, name, chosen)
        return arguments

    def followed_rows(self, count: int) -> list[tuple[TableDefinition, Any]]:
        """Return `count` rows for each followed table, which no command can fill. Raises Rejected."""
        tables = [each for each in self._code.tables.values() if each.follows]
        return [(table, self._row_for(table)) for table in tables for _ in range(count)]

    def _row_for(self, table: TableDefinition) -> Any:
        for row in values_of(_codec_of(table.row_type), self._random):
            with suppress(Rejected, *INVALID):
                return table.codec.validated_copy(row)
        raise Rejected(f"{table.line}: No valid row can be made for {table.name}. Give its fields' types examples.")

    def learn(self, function: Function[Any, Any], result: bytes | None, used: Used | None = None) -> None:
        """Note the result of arguments from these sources (by default the last), or None if they were refused."""
        used = self.used if used is None else used
        self._tried.update(used)
        if result is None:
            return
        self._succeeded.update(used)
        reply = msgspec.json.decode(result)
        if reply is not None:
            self._replies[f"{function.name}()"].append(reply if isinstance(reply, dict) else {"": reply})

    def _attribute(self, handler: Function[Any, Any], name: str, chosen: dict[str, Mapping[str, Any]]) -> Any:
        """Return the argument for a handler's keyword-only parameter."""
        match name:
            case "kind" if self._kinds[handler.name]:
                return self._random.choice(self._kinds[handler.name])
            case "time":
                return self.now.isoformat()
            case "trace":
                return {}
        return self._argument(handler, name, chosen)

    def _argument(self, function: Function[Any, Any], name: str, chosen: dict[str, Mapping[str, Any]]) -> Any:
        """Return one argument. `chosen` has the rows that others came from: the fields of a key belong together."""
        codec, random, pools = function.codecs[name], self._random, {**self.rows, **self._replies}
        weights = {_NEW: 1.0}
        for pool, rows in pools.items():
            weights |= {(pool, field): self._likeness(name, pool, field) for field in (rows[-1] if rows else ())}
        for source in weights:
            place = function.name, name, source
            weights[source] *= ((self._succeeded[place] + 0.5) / (self._tried[place] + 1)) ** 2
        by_type = cycle((False, True))
        for _ in range(_TRIES_MAX):
            [source] = random.choices(list(weights), list(weights.values()))
            pool, field = source
            with suppress(Rejected, *INVALID):
                if source == _NEW and next(by_type):
                    # The schemas of msgspec don't say that a text is a time.
                    value = msgspec.json.decode(codec.dump(make(codec.type, random)))
                elif source == _NEW:
                    value = make_json(*codec.json_schema, random)
                else:
                    del weights[source]
                    if pool not in chosen or any(source == used for _, _, used in self.used):
                        chosen[pool] = random.choice(pools[pool])
                    value = chosen[pool].get(field)
                if source == _NEW and self.suffix and isinstance(value, str) and random.random() < _SUFFIXED:
                    value += self.suffix
                codec.load(msgspec.json.encode(value))
                self.used.append((function.name, name, source))
                return value
        raise Rejected(
            f"{function.line}: No valid `{name}` can be made for {function.name}. Give its type examples, as in "
            "Annotated[str, pydantic.Field(examples=[…])] or msgspec.Meta(examples=[…])."
        )

    def _likeness(self, parameter: str, pool: str, field: str) -> float:
        """Return how likely a parameter wants the values of a field, where a new value has 1."""
        table = self._code.tables.get(pool)
        if table is None:
            is_stored = any(field in rows[-1] for rows in self.rows.values() if rows)
            return 0.0 if is_stored else 1.0 if field in ("", parameter) else 0.05
        if field not in table.key:
            return 0.5 if field == parameter else 0.0
        names_table = parameter.replace("_", "").lower().startswith(pool.replace("_", "").lower())
        return 8.0 if names_table else 3.0 if field == parameter else 2.0
