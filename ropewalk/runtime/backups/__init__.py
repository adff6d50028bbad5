"""Online backups, and their restore into an empty engine."""
