"""SQL copies of an app's tables in SQLite and PostgreSQL, for `ropewalk mirror`. Begin with `mirror`."""
