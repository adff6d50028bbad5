"""A rolling upgrade of a loaded cluster, from an earlier commit to the working tree."""
