"""The app with credits, its peers on PostgreSQL, and their clients."""
