"""The clients of a service's HTTP API, and their connections. Begin with `client`."""
