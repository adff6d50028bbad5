"""The limits of the console, each with its reason.

Checked by: tests/console/test_machine.py, test_live.py
"""

from typing import Final

from ropewalk.errors import invariant

ROWS_PAGE: Final = 100
"""Rows in one page of a list: browsers take seconds to lay out thousands."""

USERS_MAX: Final = 1_000
"""Maximum number of users of one console."""

SESSIONS_MAX: Final = 10
"""Maximum number of browsers in which one user is signed in. Another sign-in ends the oldest session."""

INVITATION_S: Final = 600
"""How long an invitation link is valid. It is short, so that an old link can't be misused."""

SESSION_S: Final = 7 * 86_400
"""How long a browser stays signed in."""

SESSION_AGE_S: Final = 2.0
"""Under access control, how old the state may be that confirms a session. So a removal takes at most five seconds."""

NAME_CHARS_MAX: Final = 64
"""Maximum length of a user's name, in characters."""

WHY_CHARS_MAX: Final = 500
"""Maximum length of the reason given for an action, in characters: a sentence or two."""

ACTIONS_KEPT: Final = 10_000
"""Number of recent operator actions that are retained. They take a few megabytes."""

CHANGES_KEPT: Final = 1_000
"""Number of recent cluster changes that are retained."""

STREAMS_MAX: Final = 64
"""Maximum number of open pages that a node updates live. Further pages say that they are not live."""

QUERY_CHARS_MAX: Final = 2_048
"""Maximum length of a page's query string, in characters."""

FORM_BYTES_MAX: Final = 16_384
"""Maximum size of a submitted form, in bytes."""

REPAIR_FORM_BYTES_MAX: Final = 2 * 1_048_576  # Percent-encoding can triple the largest row.
"""Maximum size of the form that edits a row, in bytes."""

SILENT_S: Final = 2.0
"""How long a node may be unresponsive before the console reports it."""

GONE_S: Final = 3_600
"""How long an unresponsive node stays listed."""

EVENTS_LOOKED_MAX: Final = 8_192
"""Maximum number of events scanned for one page, which takes a few milliseconds."""

RUNS_LOOKED_MAX: Final = 10_000  # No index has their workflows.
"""Maximum number of a partition's runs scanned for one page of a workflow's runs."""

FAILED_RUNS_LOOKED_MAX: Final = 100_000
"""The same for stuck or retrying runs, which are also counted. It takes a few seconds."""

JOB_PAGES_LOOKED_MAX: Final = 10
"""Maximum number of queries for one page of a filtered list of jobs."""

invariant(ROWS_PAGE < EVENTS_LOOKED_MAX, "a page of events can be full")
