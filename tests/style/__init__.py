"""The rules of style that a machine can check."""
