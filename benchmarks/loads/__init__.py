"""Callers and data that the rows of several subjects share."""
