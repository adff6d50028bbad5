"""Leaders that open their terms as those before 0.13.0 did, so that their replies count under `core.earlier_ids`."""

import pytest

from ropewalk.core.mailbox import Retention, RetentionNote


@pytest.fixture
def earlier_leaders():
    """Its `undo` is the upgrade, which takes effect at the next term."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Retention, "as_note", lambda self: RetentionNote(self.period_ns, self.bytes_max))
        yield patch
