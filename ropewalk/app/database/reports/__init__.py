"""The SQL engine: DuckDB in a child process, with a columnar copy of the tables that statements have used.

    the parent    `shapes` describes tables, and `client` sends their rows and the statements as `messages`
    the child     `child` receives them, `copies` stores rows in `columns`, and `engine` runs a statement
                  after its `preparation`, which applies the `checks` and rewrites it

Only the child imports DuckDB.
"""
