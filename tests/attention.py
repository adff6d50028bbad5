"""A node's findings, without the wait before they are listed. Not a test."""


def findings(node, kind):
    """Return the texts of the present findings of one kind."""
    return [each.text for source in node.cluster.attention.sources for each in source() if each.kind == kind]
