"""Runs the cluster: members, leaders, drains, and what the nodes send each other beside the log."""
