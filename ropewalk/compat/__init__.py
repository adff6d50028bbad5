"""Aliases for the module paths and names of earlier releases, and mechanisms that only their programs and data use.

    modules.txt     old module path, and its present one
    names.txt       old name in a module, and its present one
    members.txt     old attribute of a class or keyword of a method, and its present one
    signatures.txt  method that took other arguments, and its adapter in `signatures.py`

`ropewalk.moves` has the folders that moved whole.

An old module path gives the very module that its new path gives, so patching either changes both. Old names are not
listed by `dir` or `help`, except old attributes of a class and old keywords in a signature. Only methods with old
arguments are wrapped, and none of them is called for a command.

Promise:    every module and public name of an earlier release can be imported, and gives its successor.
Not given:  types for all old names. The wheel has stubs for the old module paths that were documented
            (tools/stubs.py). Type checkers don't see other old paths, old names in a module that kept its path,
            or old attributes and keywords.
Checked by: tests/compat/test_old_names.py, tests/compat/test_old_members.py
"""

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial, wraps
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import Any, Final, get_args

from ropewalk.extensions import CompiledLoader
from ropewalk.moves import MOVES, pickled_path, present_path


def _read_table(name: str) -> list[list[str]]:
    with open(os.path.join(os.path.dirname(__file__), name), encoding="utf-8") as file:
        return [
            line.split()
            for line in file.read().replace(" .", " ropewalk.").replace("\n.", "\nropewalk.").splitlines()[1:]
        ]


MODULES: Final = {old: new for old, new in _read_table("modules.txt")}  # noqa: C416
"""Present module paths by old ones."""

NAMES: Final[dict[str, dict[str, str]]] = {}
"""For each present module, its old names and their successors: `name`, or `module:name`."""

for _module, _old, _new in _read_table("names.txt"):
    NAMES.setdefault(_module, {})[_old] = _new

MEMBERS: Final[dict[str, dict[str, dict[str, str]]]] = {}
"""For each present module and each `Class` or `Class.method` in it, present attributes or keywords by old ones."""

for _module, _owner, _old, _new in _read_table("members.txt"):
    MEMBERS.setdefault(_module, {}).setdefault(_owner, {})[_old] = _new

SIGNATURES: Final[dict[str, dict[str, str]]] = {}
"""For each present module and each `Class.method` in it, the name of the adapter for its old arguments."""

for _module, _owner, _new in _read_table("signatures.txt"):
    SIGNATURES.setdefault(_module, {})[_owner] = _new

_OLD_PACKAGES: Final = {old.rpartition(".")[0] for old in MODULES}

_PARENTS_OF_MOVES: Final = {old.rpartition(".")[0] for old in MOVES}


def install_aliases() -> None:
    """Let old module paths and names be imported."""
    if not any(isinstance(finder, _AliasFinder) for finder in sys.meta_path):
        sys.meta_path.insert(0, _AliasFinder())


class _AliasFinder:
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname in MODULES:
            loader: Any = _AliasLoader()
            return ModuleSpec(fullname, loader, is_package=fullname in _OLD_PACKAGES)
        if (moved := present_path(fullname)) != fullname:
            if (present := find_spec(moved)) is None:
                return None
            loader = _AliasLoader()
            return ModuleSpec(fullname, loader, is_package=present.submodule_search_locations is not None)
        has_old_names = any(fullname in table for table in (NAMES, MEMBERS, SIGNATURES, _PARENTS_OF_MOVES))
        has_old_names = has_old_names or pickled_path(fullname) != fullname
        if has_old_names and (spec := PathFinder.find_spec(fullname, path, target)) and spec.origin:
            spec.loader = _LoaderWithOldNames(fullname, spec.origin)
            return spec
        return None


class _AliasLoader:
    """A loader of an old module path."""

    def create_module(self, _: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        name = module.__name__
        if name in MODULES and name in _OLD_PACKAGES:
            # An old package stays apart from the new one, whose exports its modules would overwrite.
            vars(module)["__getattr__"] = partial(_old_package_member, name)
        else:
            sys.modules[name] = import_module(_successor(name))

    def get_code(self, name: str) -> CodeType:
        """Return the code that `python -m` runs."""
        run = f"import runpy; runpy.run_module({_successor(name)!r}, run_name='__main__', alter_sys=True)"
        return compile(run, name, "exec")


def _successor(module: str) -> str:
    return MODULES.get(module) or present_path(module)


def _old_package_member(package: str, name: str) -> object:
    if f"{package}.{name}" in MODULES:
        return import_module(f"{package}.{name}")
    return getattr(import_module(MODULES[package]), name)


class _LoaderWithOldNames(CompiledLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        if self.name in NAMES or self.name in _PARENTS_OF_MOVES:
            vars(module)["__getattr__"] = partial(_old_name, module, vars(module).get("__getattr__"))
        for owner, renamed in MEMBERS.get(self.name, {}).items():
            class_name, _, method = owner.partition(".")
            cls = getattr(module, class_name)
            if method:
                wrapper = _with_old_keywords(getattr(cls, method), renamed)
                is_static = isinstance(vars(cls).get(method), staticmethod)
                setattr(cls, method, staticmethod(wrapper) if is_static else wrapper)
            else:
                for old, new in renamed.items():
                    setattr(cls, old, _AttributeAlias(cls, new))
                _honour_old_overrides(cls, renamed)
        for owner, adapter in SIGNATURES.get(self.name, {}).items():
            class_name, _, method = owner.partition(".")
            cls = getattr(module, class_name)
            setattr(cls, method, _with_old_signature(getattr(cls, method), adapter))
        if (old_path := pickled_path(self.name)) != self.name:
            _keep_class_paths(module, old_path)


def _keep_class_paths(module: ModuleType, old_path: str) -> None:
    """Give a moved module's classes their old `__module__`, so that an earlier release can unpickle their values."""
    # `inspect`, `typing` and msgspec look for a class's module there, without importing it.
    sys.modules[old_path] = module
    for value in vars(module).values():
        if isinstance(value, type) and value.__module__ == module.__name__:
            # A compiled class is immutable.
            with suppress(TypeError):
                value.__module__ = old_path


def _old_name(module: ModuleType, own_getattr: Callable[[str], object] | None, name: str) -> object:
    if moved := MOVES.get(f"{module.__name__}.{name}"):
        return import_module(moved)
    if successor := NAMES.get(module.__name__, {}).get(name):
        source, _, attribute = successor.rpartition(":")
        return getattr(import_module(source) if source else module, attribute)
    if own_getattr is None:
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
    return own_getattr(name)


class _AttributeAlias:
    """An alias from an earlier release."""

    def __init__(self, cls: type, name: str) -> None:
        self._cls = cls
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> object:
        if hasattr(getattr(owner, self._name, None), "calls_old_name"):
            # An override under the old name calls `super()`.
            return getattr(self._cls, self._name).__get__(instance, owner)
        return getattr(owner if instance is None else instance, self._name)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._name, value)


def _honour_old_overrides(cls: Any, renamed: dict[str, str]) -> None:
    """Let a subclass that overrides a method under its old name also override it under the new one."""

    def init_subclass(subclass: Any, /, **options: object) -> None:
        super(cls, subclass).__init_subclass__(**options)
        for old, new in renamed.items():
            if callable(vars(subclass).get(old)) and new not in vars(subclass):
                keywords = MEMBERS[present_path(cls.__module__)].get(f"{cls.__name__}.{new}", {})
                setattr(subclass, new, _calling_old_name(old, keywords))

    cls.__init_subclass__ = classmethod(init_subclass)


def _calling_old_name(old: str, keywords_renamed: dict[str, str]) -> Callable[..., object]:
    old_keywords = {new: name for name, new in keywords_renamed.items()}

    def call(self: object, *arguments: object, **keywords: object) -> object:
        # Keywords that were added since default to None, and the override doesn't know them.
        given = {old_keywords.get(name, name): value for name, value in keywords.items() if value is not None}
        return getattr(self, old)(*arguments, **given)

    vars(call)["calls_old_name"] = True
    return call


def _with_old_signature(function: Callable[..., object], adapter_name: str) -> Callable[..., object]:
    from inspect import Signature, signature

    present = signature(function)

    def fits(wanted: Signature, arguments: Sequence[object], keywords: dict[str, object]) -> bool:
        try:
            wanted.bind(*arguments, **keywords)
        except TypeError:
            return False
        return True

    @wraps(function)
    def call(*arguments: object, **keywords: object) -> object:
        if not fits(present, arguments, keywords):
            adapter = partial(getattr(import_module("ropewalk.compat.signatures"), adapter_name), function)
            if fits(signature(adapter), arguments, keywords):
                return adapter(*arguments, **keywords)
        return function(*arguments, **keywords)

    return call


def _with_old_keywords(function: Callable[..., object], renamed: dict[str, str]) -> Callable[..., object]:
    @wraps(function)
    def call(*arguments: object, **keywords: object) -> object:
        for old, new in renamed.items():
            if old in keywords:
                if new in keywords:
                    raise TypeError(
                        f"{function.__qualname__}() got both {new} and its old name {old}. Pass only {new}."
                    )
                keywords[new] = keywords.pop(old)
        return function(*arguments, **keywords)

    # Programs that inspect the signature find the old keywords too. Either name will do, so neither is required.
    from inspect import Parameter, signature

    present = signature(function)
    parameters = [
        each.replace(default=None)
        if name in renamed.values() and each.kind is each.KEYWORD_ONLY and each.default is each.empty
        else each
        for name, each in present.parameters.items()
    ]
    # They also find keywords that are now members of `**options: Unpack[…]`.
    typed = [kind for each in parameters if each.kind is each.VAR_KEYWORD for kind in get_args(each.annotation)]
    options = [name for kind in typed for name in getattr(kind, "__optional_keys__", ())]
    parameters += [Parameter(name, Parameter.KEYWORD_ONLY, default=None) for name in (*sorted(options), *renamed)]
    vars(call)["__signature__"] = present.replace(parameters=sorted(parameters, key=lambda each: each.kind))
    return call
