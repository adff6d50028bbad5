"""Limits of the clinical exchange, each with its reason.

Checked by: tests/systems/clinical/test_routes.py
"""

from typing import Final

from ropewalk.core import COMMAND_BYTES_MAX

RESOURCE_BYTES_MAX: Final = COMMAND_BYTES_MAX
"""The maximum size of one resource, which is replicated to other sites in a single message."""

BINARY_BYTES_MAX: Final = 2**30
"""The maximum size of a file in a Binary. Every site stores a copy, and later changes reach a site only after it."""

PAGE_DEFAULT: Final = 100
"""The default number of entries on a page of a response."""

PAGE_MAX: Final = 1_000
"""The maximum number of entries on a page of a response. A larger `_count` is reduced to this."""

INCLUDED_MAX: Final = 5_000
"""The maximum number of resources that `_include` and `_revinclude` may add to a page."""

CHAIN_MATCHES_MAX: Final = 10_000  # They are all held in memory.
"""The maximum number of resources that a chained parameter or a `_has` may match."""

SEARCH_REVIEWS_MAX: Final = 100
"""The most withheld patients that one search lists for review. Each costs an audit event, so the rest are counted."""

BUNDLE_BYTES_MAX: Final = 16 * 2**20
"""The maximum size of a bundle. A batch may be larger than one change, since its requests are handled one by one."""

EXPORT_FILE_RESOURCES_MAX: Final = 100_000  # A download that fails repeats no more than that.
"""The most resources in one file of a bulk export."""

EXPORTS_RUNNING_MAX: Final = 4  # Each scans the records, in turn with the site's requests.
"""The most bulk exports that a site prepares at once."""

EXPORTS_KEPT_MAX: Final = 64  # Each may hold 2 MB, and the members of its group.
"""The most bulk exports that a site keeps until they expire."""

PATIENT_EXPORTS_KEPT_MAX: Final = 256
"""The most exports that a site also keeps for callers who are limited to a patient. A further one ends the oldest."""

EXPORTS_PER_PATIENT_MAX: Final = 4
"""The most exports that a site keeps for the callers who are limited to one patient."""

EXPORT_KEPT_S: Final = 86_400
"""How long the files of a bulk export can be downloaded: until the next of a nightly series."""

UPLOAD_S_MAX: Final = 43_200
"""The longest that the upload of a large file may take, so that its first chunks never count as unused."""

UNUSED_CHUNK_KEPT_S: Final = 86_400
"""How long a site keeps a chunk that no Binary uses: the longest upload, and as much again for clock skew."""

MATCH_CANDIDATES_MAX: Final = 500  # More share a blocking key only if its value is a placeholder.
"""The most patients that one `$match` compares."""

MISSING_MAX: Final = 500  # They share its one transaction.
"""The most records of earlier summaries that one `$unpack` names or retires."""

COMPARED_DOCUMENTS_MAX: Final = 20  # Each may have a mebibyte.
"""The most stored documents from which `$unpack` completes one patient's traits."""

FETCHED_BYTES_MAX: Final = 2**28
"""The maximum size of one response to `import --from`, which holds it in memory. That fits a file of 200 MB."""

FETCHED_PAGES_MAX: Final = 10_000
"""The most pages of one search that `import --from` follows, so that a server's endless paging ends."""

SUBSCRIPTIONS_MAX: Final = 200  # Each reads all of the site's changes.
"""The most Subscriptions that a site sends."""

REGISTRATIONS_MAX: Final = 1_000
"""The most writes of Subscriptions that a site keeps: the current ones, and those refused in the last ten minutes."""

SUBSCRIPTION_HEADER_BYTES_MAX: Final = 8_192
"""The maximum size of a Subscription's headers together. Many web servers accept no more."""

NOTIFICATION_PAUSE_S_MAX: Final = 300
"""The longest pause between two attempts at a notification. Each attempt adds an audit event."""

REJECTED_MAX: Final = 100  # Each saved cursor lists them.
"""The most rejected records that a subscription's later notifications overtake."""

CONFIRMED_REJECTED_MAX: Final = 1_000
"""The most rejected records that a subscription's later notifications overtake, if its endpoint accepts others."""

NOTIFICATION_RETRY_AFTER_S_MAX: Final = 86_400
"""The longest pause that a subscription's endpoint can ask for with `Retry-After`."""

REJECTED_PAUSE_S_MAX: Final = 3_600
"""The longest pause before the rejected records are sent again. Each adds an audit event."""
