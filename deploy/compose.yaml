# Three nodes and two edges on this machine. docs/start/install.md shows how to start them.
#
# Programs on this machine connect to redis://:PASSWORD@127.0.0.1:6380,127.0.0.1:6381,127.0.0.1:6382, and other
# containers of this project to redis://:PASSWORD@node-1:6380,node-2:6380,node-3:6380. Browsers use ports 6001 to 6003.
# Clients of the edges stay connected when a node dies. Their ports are 6420 and 6421, and 6011 and 6012 for browsers.
#
# Sentinel and Cluster clients are given the addresses on this machine. If yours run in containers of this project,
# remove RIVERBUS_RESP_ADVERTISE.

name: riverbus

x-container: &container
  image: riverbus
  pull_policy: never # it is built here: see the Dockerfile
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  depends_on:
    settings:
      condition: service_completed_successfully
    edge-secret:
      condition: service_completed_successfully
  restart: unless-stopped
  stop_grace_period: 90s
  mem_limit: 2g # the budgets and the workers follow it. Without it, each would count on the whole machine's memory

x-environment: &environment
  RIVERBUS_CONFIG: /settings/riverbus.toml
  RIVERBUS_NODE_SECRET_FILE: /settings/secret
  RIVERBUS_NODE_CLUSTER: 1=node-1:7380,2=node-2:7380,3=node-3:7380
  RIVERBUS_PEER_LISTEN: 0.0.0.0:7380
  RIVERBUS_RESP_LISTEN: 0.0.0.0:6380
  RIVERBUS_HTTP_LISTEN: 0.0.0.0:6001
  RIVERBUS_NODE_WORKERS: auto
  RIVERBUS_GATEWAY_LISTEN: 0.0.0.0:7480
  RIVERBUS_GATEWAY_SECRET_FILE: /edges/secret
  RIVERBUS_GATEWAY_PLAINTEXT: "true" # the project's network never leaves this machine

x-edge: &edge
  <<: *node
  command: [edge]
  environment:
    RIVERBUS_GATEWAY_HOMES: node-1:7480,node-2:7480,node-3:7480
    RIVERBUS_GATEWAY_SECRET_FILE: /edges/secret
    RIVERBUS_GATEWAY_PLAINTEXT: "true"
    RIVERBUS_RESP_LISTEN: 0.0.0.0:6380
    RIVERBUS_HTTP_LISTEN: 0.0.0.0:6001
  volumes: ["edges:/edges:ro"]

services:
  # Writes what the nodes have in common: the cluster's secret and the app's key and secret, made once, and the
  # clients' password. Docker can't hand secrets of the environment to a container whose root is read-only.
  settings:
    <<: *container
    network_mode: none
    environment:
      PASSWORD: ${RIVERBUS_PASSWORD:?choose a password for clients}
    entrypoint: [sh, -euc]
    command:
      - |
        umask 077
        cd /data
        if ! test -s app-key; then
          if test -s app-secret; then # the clients of an existing app know its key and prefix
            prefix=1: key=app-key
          else
            prefix=1@riverbus: key=$$(od -An -N10 -tx1 /dev/urandom | tr -d ' \n')
          fi
          printf %s "$$prefix" > app-prefix
          printf %s "$$key" > app-key
        fi
        for file in secret app-secret; do
          test -s $$file || od -An -N32 -tx1 /dev/urandom | tr -d ' \n' > $$file
        done
        hash=$$(printf '%s\n' "$$PASSWORD" | riverbus config password)
        printf '[[user]]\nname = "default"\npassword = "%s"\n' "$$hash" > riverbus.toml
        printf '[[app]]\nid = "1"\nkey = "%s"\nsecret = "%s"\n' "$$(cat app-key)" "$$(cat app-secret)" >> riverbus.toml
        printf 'prefix = "%s"\n' "$$(cat app-prefix)" >> riverbus.toml
        printf 'client_events = false\nopen_history = []\n' >> riverbus.toml
    healthcheck: {disable: true}
    volumes: ["settings:/data"]

  # The edges' secret has a volume of its own, so that they can't read the cluster's.
  edge-secret:
    <<: *container
    network_mode: none
    entrypoint: [sh, -euc]
    command:
      - |
        umask 077
        test -s /data/secret || od -An -N32 -tx1 /dev/urandom | tr -d ' \n' > /data/secret
    healthcheck: {disable: true}
    volumes: ["edges:/data"]

  node-1:
    <<: *node
    environment: {<<: *environment, RIVERBUS_NODE_ID: 1, RIVERBUS_RESP_ADVERTISE: "127.0.0.1:6380"}
    ports: ["127.0.0.1:6380:6380", "127.0.0.1:6001:6001"]
    volumes: ["data-1:/data", "settings:/settings:ro", "edges:/edges:ro"]

  node-2:
    <<: *node
    environment: {<<: *environment, RIVERBUS_NODE_ID: 2, RIVERBUS_RESP_ADVERTISE: "127.0.0.1:6381"}
    ports: ["127.0.0.1:6381:6380", "127.0.0.1:6002:6001"]
    volumes: ["data-2:/data", "settings:/settings:ro", "edges:/edges:ro"]

  node-3:
    <<: *node
    environment: {<<: *environment, RIVERBUS_NODE_ID: 3, RIVERBUS_RESP_ADVERTISE: "127.0.0.1:6382"}
    ports: ["127.0.0.1:6382:6380", "127.0.0.1:6003:6001"]
    volumes: ["data-3:/data", "settings:/settings:ro", "edges:/edges:ro"]

  edge-1:
    <<: *edge
    ports: ["127.0.0.1:6420:6380", "127.0.0.1:6011:6001"]

  edge-2:
    <<: *edge
    ports: ["127.0.0.1:6421:6380", "127.0.0.1:6012:6001"]

volumes:
  settings:
  edges:
  data-1:
  data-2:
  data-3:
