"""Histories of commands and strong queries on real processes, under faults, checked for linearizability."""
