"""The clocks of a node, which guard against jumps of the system clock."""
