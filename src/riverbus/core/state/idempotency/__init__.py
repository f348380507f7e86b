"""Deduplicates publishes, so that a client that retries receives the original ID and no second message is stored."""
