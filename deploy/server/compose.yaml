# Riverbus on one server: Caddy, one node or three, and a nightly backup. See docs/start/small-server.md.
# Only Caddy's ports are public. Docker bypasses firewalls such as ufw, so keep 127.0.0.1 before the others.

name: riverbus-server

x-container: &container
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: json-file, options: {max-size: 20m}}

x-node: &node
  <<: *container
  image: riverbus
  pull_policy: never # it is built here
  env_file: .env
  stop_grace_period: 90s
  mem_limit: ${NODE_MEMORY:-1g} # the budgets follow it

# These override env_file, so each takes its value from .env if that has one.
x-environment: &environment
  RIVERBUS_PASSWORD: ${RIVERBUS_PASSWORD:?run ./configure DOMAIN}
  RIVERBUS_NODE_SECRET: ${RIVERBUS_NODE_SECRET:?run ./configure DOMAIN}
  RIVERBUS_NODE_ADMIT: ${RIVERBUS_NODE_ADMIT:-secret}
  RIVERBUS_ADMIN_TOKEN: ${RIVERBUS_ADMIN_TOKEN:?run ./configure DOMAIN}
  RIVERBUS_ADMIN_OPERATOR_TOKEN: ${RIVERBUS_ADMIN_OPERATOR_TOKEN:?run ./configure DOMAIN}
  RIVERBUS_APP_ID: ${RIVERBUS_APP_ID:-1}
  RIVERBUS_APP_KEY: ${RIVERBUS_APP_KEY:-app-key} # ./configure writes a random key, but an older .env has none
  RIVERBUS_APP_SECRET: ${RIVERBUS_APP_SECRET:?run ./configure DOMAIN}
  RIVERBUS_BACKUP_TO: ${RIVERBUS_BACKUP_TO-/backups}
  RIVERBUS_HTTP_DRAIN_DELAY: ${RIVERBUS_HTTP_DRAIN_DELAY:-1500ms} # three of Caddy's checks
  RIVERBUS_HTTP_PUBLIC_URL: ${RIVERBUS_HTTP_PUBLIC_URL:-https://${DOMAIN}}
  # Docker picks the project's network from these.
  RIVERBUS_HTTP_PROXIES: ${RIVERBUS_HTTP_PROXIES-10.0.0.0/8,172.16.0.0/12,192.168.0.0/16}

services:
  # With an empty volume it founds a cluster, but as one of three only when both others answer that they have none.
  node-1:
    <<: *node
    environment:
      <<: *environment
      RIVERBUS_NODE_ID: 1
      RIVERBUS_NODE_JOIN: ${COMPOSE_PROFILES:+node-2:7380,node-3:7380}
      RIVERBUS_NODE_MAY_FOUND: ${RIVERBUS_NODE_MAY_FOUND:-true}
      RIVERBUS_PEER_ADVERTISE: node-1:7380
      RIVERBUS_RESP_ADVERTISE: ${RIVERBUS_RESP_ADVERTISE-127.0.0.1:6380}
    ports: ["127.0.0.1:6380:6380", "127.0.0.1:9601:9601"]
    volumes: ["data-1:/data", "backups:/backups"]

  node-2:
    <<: *node
    profiles: [three]
    environment:
      <<: *environment
      RIVERBUS_NODE_ID: 2
      RIVERBUS_NODE_JOIN: node-1:7380,node-3:7380
      RIVERBUS_PEER_ADVERTISE: node-2:7380
      RIVERBUS_RESP_ADVERTISE: ${RIVERBUS_RESP_ADVERTISE-127.0.0.1:6381}
    ports: ["127.0.0.1:6381:6380", "127.0.0.1:9602:9601"]
    volumes: ["data-2:/data", "backups:/backups"]

  node-3:
    <<: *node
    profiles: [three]
    environment:
      <<: *environment
      RIVERBUS_NODE_ID: 3
      RIVERBUS_NODE_JOIN: node-1:7380,node-2:7380
      RIVERBUS_PEER_ADVERTISE: node-3:7380
      RIVERBUS_RESP_ADVERTISE: ${RIVERBUS_RESP_ADVERTISE-127.0.0.1:6382}
    ports: ["127.0.0.1:6382:6380", "127.0.0.1:9603:9601"]
    volumes: ["data-3:/data", "backups:/backups"]

  # The nodes take the backups. This idle container lets `exec` and `cp` reach them, whichever node is down.
  backup:
    <<: *node
    init: true
    working_dir: /data
    environment:
      RIVERBUS_BACKUP_TO: ${RIVERBUS_BACKUP_TO:-/data}
    entrypoint: [sleep, infinity]
    healthcheck: {disable: true}
    volumes: ["backups:/data"]

  caddy:
    <<: *container
    image: docker.io/library/caddy:2
    cap_add: [NET_BIND_SERVICE]
    ports: ["80:80", "443:443", "443:443/udp"]
    volumes: ["certificates:/data", "caddy:/config"]
    command: [sh, -ec, "printenv CADDYFILE > /config/Caddyfile; exec caddy run --config /config/Caddyfile"]
    environment:
      CADDYFILE: |
        {
            skip_install_trust
            grace_period 3s
            # A query can hold a token.
            log {
                format filter {
                    wrap json
                    fields {
                        request>uri regexp \?.* ""
                    }
                }
            }
        }

        ${DOMAIN:?run ./configure DOMAIN} {
            reverse_proxy node-1:6001 ${COMPOSE_PROFILES:+node-2:6001 node-3:6001} {
                lb_policy least_conn
                lb_try_duration 5s
                health_uri /ready?allow=full-disks
                health_interval 500ms
                transport http {
                    dial_timeout 1s
                    keepalive 60s
                }
            }
            handle_errors {
                header Access-Control-Allow-Origin {header.Origin}
                header Access-Control-Allow-Credentials true

                # An EventSource gives up after an error. After an empty stream it tries again.
                @sse {
                    method GET
                    expression `header({'Accept': 'text/event-stream', 'Cache-Control': 'no-cache'}) || path('/sse/*')`
                }
                header @sse Content-Type text/event-stream
                respond @sse ":" 200
            }
        }

volumes:
  data-1:
  data-2:
  data-3:
  backups:
  certificates:
  caddy:
