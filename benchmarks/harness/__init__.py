"""Runs rows, compares commits, and reports the results."""
