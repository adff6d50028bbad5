"""The signature of a user's function, whose annotations may name classes that are not defined yet.

Such names need no quotes (PEP 649), and `inspect.signature` and `__annotations__` raise NameError for them.

Checked by: tests/app/callables/test_python_versions.py
"""

import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable
from typing import Any


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return a function's signature, with a forward reference for each undefined name."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def annotations_of(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or class, as texts if a name is undefined or its lazy import fails."""
    try:
        return get_annotations(owner)
    except NameError, ImportError, AttributeError:
        return get_annotations(owner, format=Format.STRING)
    except ValueError:
        # An extension's class may have a descriptor for its instances' annotations, as Cython's functions do.
        return {}


def return_annotation(function: Callable[..., Any]) -> Any:
    """Return a function's return annotation, or `Any`. Those of its parameters may have undefined names."""
    inner, outer = (get_annotations(each, format=Format.FORWARDREF) for each in (inspect.unwrap(function), function))
    return (inner | outer).get("return", Any)
