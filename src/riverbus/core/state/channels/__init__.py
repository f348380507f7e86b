"""Channels: how their messages are stored, read and dropped."""
