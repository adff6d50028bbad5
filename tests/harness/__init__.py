"""The pytest plugins that choose, order and skip tests, and the installer of outside programs."""
