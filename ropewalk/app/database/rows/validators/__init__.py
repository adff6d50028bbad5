"""The validation of changed rows. Begin with `validation`."""
