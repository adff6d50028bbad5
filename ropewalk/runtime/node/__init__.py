"""A node: the process that runs a service's partitions and its companions."""
