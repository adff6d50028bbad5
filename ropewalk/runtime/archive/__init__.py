"""Continuous archiving to a folder or S3, and point-in-time recovery from there.

`layout` has the format, and `store` reads and writes it. On a node, `archiver` runs `probes`,
`timeline_writer`, `pruning`, `outdated_data` and `other_writers`.
`recovery` turns an archive into the backup of one moment, and `audit` checks all of it.
"""
