"""Apps that publish and receive events, follow tables or pile up backlogs, and a receiver of webhooks."""
