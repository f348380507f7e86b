"""What sessions need of a node or a gateway, and what those need of the world."""
