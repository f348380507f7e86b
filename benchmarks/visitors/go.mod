module visitors

go 1.27

require github.com/gorilla/websocket v1.5.3 // Go's standard library has no WebSocket client
