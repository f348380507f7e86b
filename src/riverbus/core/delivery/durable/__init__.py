"""Durable subscriptions, whose position outlives the connection (docs/use/durable-subscriptions.md)."""
