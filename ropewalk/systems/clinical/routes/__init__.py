"""The FHIR interactions and operations of a site, over HTTP."""
