"""Values whose types were not recorded, as in release 0.5.0."""

from contextlib import contextmanager

import pytest

from ropewalk.app.calls.arguments import Arguments
from ropewalk.app.evolution.stamps import Declared, Stamp, encoded


@contextmanager
def without_stamps(*, keeps_upgrades=True):
    """Write arguments, results and events without their types, and optionally without their rows' upgrades."""

    def stamp_of(declared, _):
        return declared.code.release + encoded(Stamp(app=declared.stamp().app)) if keeps_upgrades else b""

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Declared, "stamp_of", stamp_of)
        patch.setattr(Arguments, "stamp_of", lambda arguments, json: stamp_of(arguments.declared, json))
        yield
