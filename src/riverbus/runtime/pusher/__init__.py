"""The port for pages and their backends: WebSocket, and the HTTP API."""
