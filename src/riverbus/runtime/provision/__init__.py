"""What `riverbus init` writes: the layout of a cluster, its certificate authority, and its files."""
