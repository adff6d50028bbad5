"""The routes that Ropewalk adds to a service's own: health, documentation, events and administration."""
