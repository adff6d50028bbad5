"""Chaos testing: `ropewalk prove --nodes` injects faults into real processes under load."""
