"""A gateway has clients and no replica. It serves the sessions' port from the feed of its home."""
