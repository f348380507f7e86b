"""Data types that the whole core shares: format versions, channel rules, slots, membership, patterns and status."""
