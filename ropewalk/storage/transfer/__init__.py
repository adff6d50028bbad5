"""Stored data that leaves a node: backup files, buckets, and snapshots for other nodes."""
