"""Pages that speak the Pusher protocol: what they may subscribe to, and what they are told."""
