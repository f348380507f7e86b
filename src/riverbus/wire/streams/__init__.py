"""The Durable Streams protocol: what its requests ask, and the bytes of its responses."""
