# For a server that has a proxy already: no Caddy, and the browsers' ports on loopback. See docs/start/small-server.md.

services:
  caddy:
    profiles: [unused]
  node-1:
    ports: ["127.0.0.1:6001:6001"]
  node-2:
    ports: ["127.0.0.1:6002:6001"]
  node-3:
    ports: ["127.0.0.1:6003:6001"]
