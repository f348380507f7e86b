"""The Pusher port, for web clients and their backends: WebSocket, event streams and the HTTP API."""
