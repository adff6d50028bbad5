"""Structures for state that outgrows memory: sorted runs, journals, histories and an inverted index."""
