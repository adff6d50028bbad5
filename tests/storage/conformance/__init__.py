"""Conformance checks that any engine or blob store must pass."""
