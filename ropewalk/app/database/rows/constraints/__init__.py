"""The constraints and hooks that a table must declare, and the order that references impose."""
