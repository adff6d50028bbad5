"""The parts from which features build their commands: groups, options, an HTTP client, and terminal output.

It imports no feature. Plug-ins get these names from `ropewalk.cli`.
"""
