"""Users, their rules, and the checks of commands, keys and channels."""
