"""Documents, such as patient summaries, and their unpacking into records."""
