"""The signature of a user's function, whose annotations may name classes that are not defined yet.

Since Python 3.14 such names need no quotes (PEP 649), and `inspect.signature` raises NameError for them by default.

Checked by: tests/app/callables/test_python_versions.py
"""

import inspect
import sys
from collections.abc import Callable
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format, get_annotations

    def signature_of(function: Callable[..., Any]) -> inspect.Signature:
        """Return a function's signature, with a forward reference for each undefined name."""
        return inspect.signature(function, annotation_format=Format.FORWARDREF)

    def annotations_of(owner: Any) -> dict[str, Any]:
        """Return the annotations of a function or class, as texts if a name is undefined."""
        try:
            return get_annotations(owner)
        except NameError:
            return get_annotations(owner, format=Format.STRING)
        except ValueError:
            # An extension's class may have a descriptor for its instances' annotations, as Cython's functions do.
            return {}

else:
    signature_of: Callable[[Callable[..., Any]], inspect.Signature] = inspect.signature
    annotations_of: Callable[[Any], dict[str, Any]] = inspect.get_annotations
