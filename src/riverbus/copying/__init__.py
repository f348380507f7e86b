"""`riverbus copy` copies keys and functions between Redis, Valkey and Riverbus, by ordinary commands."""
