"""The definitions of tables and indexes, and the storage and validation of rows.

Begin with `definitions` and `codec`. Imports point down:

indexes          ranges, cursors, totals and words
changes          changed rows, and their earlier contents
constraints      what a table must declare
definitions      tables and indexes
tables           plans, index entries, and missing or unknown fields
arguments        the JSON of calls, and CSV cells
codec            stores and validates one table's rows
validators       field validators, hooks and CHECK constraints
serialization    stored forms of classes, and `Encoded` fields
models           a user's classes, taken apart
functions        a user's functions, described
"""
