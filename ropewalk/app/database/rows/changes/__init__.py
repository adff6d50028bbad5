"""The rows that a function may have changed, and their earlier contents."""
