"""The node as operators see it: health, status, metrics and the log."""
