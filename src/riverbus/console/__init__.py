"""The console: a web page on the admin port, and what it asks the nodes. docs/reference/admin-api.md has its paths."""
