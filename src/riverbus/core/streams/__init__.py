"""Streams over HTTP, without I/O: their writers, their readers, and the port through which those read."""
