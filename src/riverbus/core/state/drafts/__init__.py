"""Working copies of keys, on which scripts and transactions run before they change anything."""
