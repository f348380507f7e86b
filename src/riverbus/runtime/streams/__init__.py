"""Streams over HTTP on the Pusher port: the routes, and their responses."""
