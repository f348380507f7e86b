"""Remembers earlier publishes: a client that tries again gets the id that it missed, and no second message."""
