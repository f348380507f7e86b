"""The interfaces and data types at the core's boundaries: between sessions and their node, and between core and I/O."""
