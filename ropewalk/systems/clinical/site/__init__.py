"""A site's handling of requests: rights, bodies, files, strong calls, and the feed of its changes."""
