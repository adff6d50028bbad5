"""The commands that run nodes, workers and proxies, and the supervision of their processes. Begin with `serve`."""
