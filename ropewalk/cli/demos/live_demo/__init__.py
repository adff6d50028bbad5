"""Demonstrations on several processes, with a live diagram in which a visitor kills and restarts them."""
