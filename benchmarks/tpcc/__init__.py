"""The example of a wholesaler, and its peer."""
