"""The state machine of one site: versions of records, their owners and consents, and the audit trail."""
