# Three nodes on this machine. docs/start/install.md shows how to start them.
#
# Programs on this machine connect to redis://:PASSWORD@127.0.0.1:6380,127.0.0.1:6381,127.0.0.1:6382, and other
# containers of this project to redis://:PASSWORD@node-1:6380,node-2:6380,node-3:6380. Browsers use ports 6001 to 6003.
#
# Sentinel and Cluster clients are told the addresses on this machine. If yours run in containers of this project,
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
  restart: unless-stopped
  stop_grace_period: 90s

x-environment: &environment
  RIVERBUS_CONFIG: /settings/riverbus.toml
  RIVERBUS_NODE_SECRET_FILE: /settings/secret
  RIVERBUS_NODE_CLUSTER: 1=node-1:7380,2=node-2:7380,3=node-3:7380
  RIVERBUS_PEER_LISTEN: 0.0.0.0:7380
  RIVERBUS_RESP_LISTEN: 0.0.0.0:6380
  RIVERBUS_HTTP_LISTEN: 0.0.0.0:6001

services:
  # Writes what the nodes have in common: the secrets of the cluster and of the app, made once, and the clients'
  # password. Docker can't hand secrets of the environment to a container whose root is read-only.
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
        for file in secret app-secret; do
          test -s $$file || od -An -N32 -tx1 /dev/urandom | tr -d ' \n' > $$file
        done
        hash=$$(printf '%s\n' "$$PASSWORD" | riverbus config password)
        printf '[[user]]\nname = "default"\npassword = "%s"\n' "$$hash" > riverbus.toml
        printf '[[app]]\nid = "1"\nkey = "app-key"\nsecret = "%s"\n' "$$(cat app-secret)" >> riverbus.toml
    healthcheck: {disable: true}
    volumes: ["settings:/data"]

  node-1:
    <<: *node
    environment: {<<: *environment, RIVERBUS_NODE_ID: 1, RIVERBUS_RESP_ADVERTISE: "127.0.0.1:6380"}
    ports: ["127.0.0.1:6380:6380", "127.0.0.1:6001:6001"]
    volumes: ["data-1:/data", "settings:/settings:ro"]

  node-2:
    <<: *node
    environment: {<<: *environment, RIVERBUS_NODE_ID: 2, RIVERBUS_RESP_ADVERTISE: "127.0.0.1:6381"}
    ports: ["127.0.0.1:6381:6380", "127.0.0.1:6002:6001"]
    volumes: ["data-2:/data", "settings:/settings:ro"]

  node-3:
    <<: *node
    environment: {<<: *environment, RIVERBUS_NODE_ID: 3, RIVERBUS_RESP_ADVERTISE: "127.0.0.1:6382"}
    ports: ["127.0.0.1:6382:6380", "127.0.0.1:6003:6001"]
    volumes: ["data-3:/data", "settings:/settings:ro"]

volumes:
  settings:
  data-1:
  data-2:
  data-3:
