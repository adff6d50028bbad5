"""The definition of a service, its extensions and operations, and the handles that call it."""
