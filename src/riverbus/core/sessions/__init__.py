"""Keeps each client's commands and replies in order. Knows all connected clients, and the memory that they hold."""
