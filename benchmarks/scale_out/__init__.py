"""Apps on several workers and nodes, and their loads on the real clock."""
