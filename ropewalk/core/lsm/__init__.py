"""The ordered store, a log-structured merge tree (LSM tree). Begin with `ordered_store`.

Pure:       no module of this package uses I/O, a clock or randomness.
"""
