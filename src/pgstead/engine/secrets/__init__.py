"""A stack's keys, certificates and passwords: created, encrypted, stored and renewed."""
