"""Authenticates users and tokens, and checks their permissions for commands, keys and channels."""
