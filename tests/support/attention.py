"""A node's findings, without the wait before they are listed. Not a test."""


def findings(node, kind):
    """Return the texts of the present findings of one kind."""
    return [each.text for source in node.cluster.attention.sources for each in source() if each.kind == kind]


def ignored_notices(health):
    """Return the subjects of the notices about ignored elements in a `/health` report."""
    return [each["subject"] for each in health["notices"] if each["kind"] == "ignored_elements"]
