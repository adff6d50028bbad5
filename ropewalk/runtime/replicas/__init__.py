"""The replicas that one process runs, and the number of their partitions."""
