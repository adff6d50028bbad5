"""The ports that every engine implements: logs, segments and snapshots."""
