"""`examples.wholesale` with a query that warms its cache. Release 0.4.0 can run it too."""

import os

from examples.wholesale import app, tables
from ropewalk.app import application

if megabytes := os.environ.get("BENCH_BASELINE_CACHE_MB"):
    # That release has no setting for it.
    vars(application)["ROW_CACHE_BYTES"] = int(megabytes) * 2**20


@app.query
def warm(table: str, keys: list[int | list[int]]) -> int:
    """Look up rows by key, and return how many exist. A scan would bypass the cache."""
    return sum(key in getattr(tables, table) for key in keys)
