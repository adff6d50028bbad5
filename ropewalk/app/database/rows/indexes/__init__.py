"""Lookups in indexes: ranges of keys, cursors, totals, words and vectors."""
