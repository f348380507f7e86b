"""What a node reports about itself: its health, and what became of a message."""
