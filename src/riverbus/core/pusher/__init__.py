"""Serves web clients by the Pusher protocol: subscriptions, presence, client events and webhooks."""
