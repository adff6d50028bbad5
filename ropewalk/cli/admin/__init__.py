"""The commands that check and manage a running cluster: `status`, `check`, `move`, `drain` and others."""
