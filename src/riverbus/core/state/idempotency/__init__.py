"""Remembers earlier publishes: a client that retries gets the original id, and no second message is made."""
