"""The state behind `core.keyed`: a keyed machine's values, timers and tombstones. Begin with `value_store`.

Pure:       no module of this package uses I/O, a clock or randomness.
"""
