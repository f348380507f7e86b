"""Reports a node's health, and explains what happened to a message."""
