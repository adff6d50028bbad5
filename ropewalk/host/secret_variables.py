"""Secrets in environment variables.

Checked by: tests/startup/test_options.py
"""

import os

from ropewalk.errors import Rejected


def secret_in(variable: str) -> str:
    """Return a variable's secret, or an empty string if it is unset. Raises Rejected if it is set but empty."""
    secret = os.environ.get(variable)
    if secret is not None and not secret.strip():
        raise Rejected(f"{variable} is set, but empty. Its secret may be missing. Give it a value, or unset it.")
    return secret or ""
