"""Vehicles and phones that send fixes, and generated delivery rounds."""
