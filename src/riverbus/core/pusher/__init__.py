"""The Pusher protocol: subscriptions, presence, client events and webhooks for browsers and other Pusher clients."""
