"""The server's side of HTTP/1.1, and the direct path that bypasses ASGI. Begin with `connections`."""
