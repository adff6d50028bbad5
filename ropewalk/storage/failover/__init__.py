"""A log that continues in a second stream when the first stops responding."""
