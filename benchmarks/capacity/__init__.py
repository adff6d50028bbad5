"""The capacity of many workers or nodes, measured on a machine with few cores.

Capacity ends where the busiest process has used its core. Processes that share cores see each other as slow: they
gather, shed load and time out differently than on a core each. So their clocks are slowed by as much as their code.
Two independent servers, the controls, get the same load in the same seconds. A *bound* is a control's processor time
for a call, divided by that of the busiest process. A *share* is the bound divided by the number of workers or nodes.

`shapes` starts the processes on a `slow_clock`, `callers` send one of the `loads`, and `rounds` has the arithmetic.
"""
