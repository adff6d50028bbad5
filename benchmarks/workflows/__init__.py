"""Workflows and streams, on Ropewalk and on DBOS."""
