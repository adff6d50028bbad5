"""Apps on several partitions and regions, and their peer."""
