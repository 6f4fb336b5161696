# A highly available deployment on one machine: a master and two replicas under three Sentinels, two
# servers and two schedulers, with TLS and tokens. From the folder of the project:
#
#   tools/image.sh ddq=ddq:local
#   deploy/compose/prepare.sh
#   docker compose --file deploy/compose/sentinel.yaml up --detach --wait
#
# docs/TUTORIAL.md goes through it. On several machines each part is the same, with the addresses of the
# machines; there the Sentinels and data nodes are on three hosts.
name: ddq-sentinel

# Through ddq node, which asks the Sentinels what to start as.
x-data: &data
  extends: { file: common.yaml, service: data }
  command: ["node"]

x-data-environment: &data-environment
  DDQ_NODE_DATA: /var/lib/ddq
  DDQ_NODE_SENTINELS: &sentinels 198.18.200.21:26379,198.18.200.22:26379,198.18.200.23:26379
  DDQ_NODE_PEERS: &data-nodes 198.18.200.11:7000,198.18.200.12:7000,198.18.200.13:7000
  DDQ_NODE_PASSWORD: ${DDQ_STORE_PASSWORD}
  DDQ_NODE_SENTINEL_PASSWORD: ${DDQ_STORE_PASSWORD}

# A Sentinel writes what it learns into its configuration, so only the password is replaced at a start.
# A new Sentinel takes down-after from the running Sentinels, because their values must be equal.
# Addresses are fixed: a Sentinel that looks up the name of a dead host blocks.
x-sentinel: &sentinel
  extends: { file: common.yaml, service: data }
  entrypoint: ["sh", "-c"]
  command:
    - |
      umask 077
      [ -e sentinel.conf ] || down_after=$$(for n in 21 22 23; do
        timeout 1 valkey-cli -h 198.18.200.$$n -p 26379 sentinel master mymaster 2>/dev/null &
      done | sed -n '/^down-after-milliseconds/{n;p;q}')
      [ -e sentinel.conf ] || cat >sentinel.conf <<END
      protected-mode no
      sentinel resolve-hostnames no
      sentinel monitor mymaster 198.18.200.11 7000 2
      sentinel down-after-milliseconds mymaster $${down_after:-5000}
      sentinel failover-timeout mymaster 10000
      END
      grep -Ev '^(requirepass|user default|sentinel auth-pass) ' sentinel.conf >sentinel.new &&
        printf '%s %s\n' requirepass "$$REDISCLI_AUTH" 'sentinel auth-pass mymaster' "$$REDISCLI_AUTH" >>sentinel.new &&
        sync sentinel.new && mv sentinel.new sentinel.conf &&
        exec valkey-sentinel sentinel.conf --sentinel
  healthcheck: { test: ["CMD", "valkey-cli", "-e", "-p", "26379", "ping"] }

x-store: &store
  DDQ_STORE: "sentinel://:${DDQ_STORE_PASSWORD}@198.18.200.21:26379,198.18.200.22:26379,198.18.200.23:26379\
    /mymaster?sentinel_password=${DDQ_STORE_PASSWORD}"
  DDQ_DATA_NODES: *data-nodes

services:
  data1:
    <<: *data
    # The first master of a new store. The variable has no effect while another node has newer data.
    environment: { <<: *data-environment, DDQ_NODE_ANNOUNCE: "198.18.200.11:7000", DDQ_NODE_BOOTSTRAP: "true" }
    networks: { store: { ipv4_address: 198.18.200.11 } }
    volumes: ["data1:/var/lib/ddq"]
  data2:
    <<: *data
    environment: { <<: *data-environment, DDQ_NODE_ANNOUNCE: "198.18.200.12:7000" }
    networks: { store: { ipv4_address: 198.18.200.12 } }
    volumes: ["data2:/var/lib/ddq"]
  data3:
    <<: *data
    environment: { <<: *data-environment, DDQ_NODE_ANNOUNCE: "198.18.200.13:7000" }
    networks: { store: { ipv4_address: 198.18.200.13 } }
    volumes: ["data3:/var/lib/ddq"]

  sentinel1:
    <<: *sentinel
    networks: { store: { ipv4_address: 198.18.200.21 } }
    volumes: ["sentinel1:/var/lib/ddq"]
  sentinel2:
    <<: *sentinel
    networks: { store: { ipv4_address: 198.18.200.22 } }
    volumes: ["sentinel2:/var/lib/ddq"]
  sentinel3:
    <<: *sentinel
    networks: { store: { ipv4_address: 198.18.200.23 } }
    volumes: ["sentinel3:/var/lib/ddq"]

  server:
    extends: { file: common.yaml, service: server }
    environment: *store
    deploy: { replicas: 2 }
    # One port for each of them.
    ports: ["${DDQ_PUBLISH:-127.0.0.1:50051-50052}:50051", "${DDQ_PUBLISH_METRICS:-127.0.0.1:50091-50092}:9100"]
    networks: [store]
  scheduler:
    extends: { file: common.yaml, service: scheduler }
    environment: *store
    deploy: { replicas: 2 }
    ports: ["${DDQ_PUBLISH_SCHEDULER_METRICS:-127.0.0.1:50093-50094}:9100"]
    networks: [store]
  console:
    extends: { file: common.yaml, service: console }
    ports: ["${DDQ_PUBLISH_CONSOLE:-127.0.0.1:50080}:50080"]
    networks: [store]

networks:
  store:
    ipam:
      config:
        - subnet: 198.18.200.0/24
          # Of those that have no fixed address.
          ip_range: 198.18.200.128/25

volumes: { data1: {}, data2: {}, data3: {}, sentinel1: {}, sentinel2: {}, sentinel3: {} }
