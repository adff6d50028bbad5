"""The stored forms of classes with fields, and the encryption of their values. Begin with `records`."""
