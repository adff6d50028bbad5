"""Descriptions of a user's functions, and the means to generate our own."""
