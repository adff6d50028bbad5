"""Apps with many rows, for bulk work, reports, repairs and migrations."""
