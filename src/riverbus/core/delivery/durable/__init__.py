"""Subscribers whose name outlives their connection (docs/use/durable-subscriptions.md)."""
