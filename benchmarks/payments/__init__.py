"""The clients of the ledger, of cards and of ACH, and the ledger's peers."""
