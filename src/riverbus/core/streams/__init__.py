"""Streams over HTTP, without any I/O: writers, readers, and the interface through which readers fetch pages."""
