"""The forms of Pydantic's core schemas that `rows.models.rules` can take apart. They are not part of its stable API.

Promise:    a class with any other form is refused when it is defined, so none of its rules is skipped.
Checked by: tests/app/database/rows/test_pydantic_forms.py
"""

import dis
import sys
from typing import Any, Final

_NEWEST_KNOWN: Final = "2.14"

_VALUES: Final = """
    any none bool int float decimal fraction complex str bytes date time datetime timedelta uuid url multi-host-url
    literal enum missing-sentinel ellipsis is-instance is-subclass callable list deque tuple named-tuple
    named-tuple-field set frozenset generator dict frozendict ordered-dict counter typed-dict typed-dict-field default
    nullable union tagged-union chain lax-or-strict json-or-python json arguments arguments-v3 call custom-error
    definitions definition-ref function-plain no-info with-info
"""
"""The nodes that Pydantic runs as they are, with any options."""

_CLASS: Final = "cls generic_origin schema post_init revalidate_instances strict frozen config"
_FIELD: Final = "schema validation_alias frozen"
_REBUILT: Final = {
    "model": f"{_CLASS} custom_init root_model extra_behavior",
    "dataclass": f"{_CLASS} fields cls_name slots",
    "model-fields": "fields model_name strict from_attributes extra_behavior extras_schema extras_keys_schema",
    "dataclass-args": "fields dataclass_name collect_init_only extra_behavior",
    "model-field": _FIELD,
    "dataclass-field": f"{_FIELD} name kw_only init init_only",
    **dict.fromkeys(("function-before", "function-after", "function-wrap"), "function schema"),
}
"""The nodes that `rows.models.rules` replaces, with their options. It would drop any other."""

_KINDS: Final = frozenset([*_VALUES.split(), *_REBUILT])
_NOT_RULES: Final = ("type", "ref", "metadata", "computed_fields")
_OWN_VALUE_ONLY: Final = ("pydantic.types", "pydantic.networks", "pydantic.color", "pydantic_extra_types.")
"""The modules whose validators read no other field, although they could."""


class UnknownForm(TypeError):
    """A class's core schema has a node or an option of a newer release of Pydantic."""


def check_form(node: dict[str, Any], cls: type) -> None:
    """Raise UnknownForm if a node of a class's core schema may have a rule that would be skipped."""
    kind = node["type"]
    unknown = [] if kind in _KINDS else [kind]
    if kind in _REBUILT:
        options = sorted(node.keys() - {*_REBUILT[kind].split(), *_NOT_RULES})
        unknown = [f"{kind}.{each}" for each in options if not each.startswith(("serialization", "json_schema"))]
    if unknown:
        raise UnknownForm(
            f"Pydantic {sys.modules['pydantic'].VERSION} describes {cls.__name__} with `{unknown[0]}`, which "
            f"Ropewalk doesn't know, so it could skip a rule. Upgrade Ropewalk, or install Pydantic {_NEWEST_KNOWN}"
        )


def reads_other_fields(node: dict[str, Any]) -> bool:
    """Return True for a validator that gets the other fields, unless it is known to ignore them."""
    if node["type"] != "with-info":
        return False
    module = getattr(function := node["function"], "__module__", None) or ""
    code = getattr(function, "__code__", None)
    if module.startswith("pydantic._internal") and code is not None and code.co_argcount == 2:
        # Pydantic wraps each `@validator`. The wrapper of one without `values` never uses its second parameter.
        operands = [each.argval for each in dis.get_instructions(code)]
        return any(code.co_varnames[1] in (each if type(each) is tuple else [each]) for each in operands)
    return not module.startswith(_OWN_VALUE_ONLY)
