"""A site's search index, and the searches and patient matches that use it."""
