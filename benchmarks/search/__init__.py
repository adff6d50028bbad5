"""Apps with indexes of words and vectors, and the relevance of their results."""
