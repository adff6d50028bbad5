"""The path of a call to a partition's leader, in this process or in another."""
