"""What is installed: its names, types, extras, plugins and compiled modules."""
