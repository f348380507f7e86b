"""What every part of the core shares: levels, channel rules, slots, membership, patterns and status."""
