"""Starts and measures the processes that rows load: ours, and those of peers."""
