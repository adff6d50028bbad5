"""Checks that a service's code gives the same results in every process."""
