"""The peers of a counter: PostgreSQL and Restate."""
