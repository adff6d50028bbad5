"""The manual as a website, which Sphinx builds from the Markdown pages and the docstrings of the public API."""
