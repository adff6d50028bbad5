"""Keyed services, sites and locks, and their callers."""
