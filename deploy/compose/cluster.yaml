# Topics that are spread over the three shards of a Valkey Cluster, each a master and two replicas, with
# two servers and two schedulers, TLS and tokens. From the folder of the project:
#
#   tools/image.sh ddq=ddq:local
#   deploy/compose/prepare.sh
#   docker compose --file deploy/compose/cluster.yaml up --detach --wait
#
# For more tasks than the memory or the processor of one data node can take; else sentinel.yaml has fewer
# parts. A Cluster has no terms, so a shard confirms nothing while one of its nodes is down; see docs/DEPLOY.md.
name: ddq-cluster

# ddq node is for Sentinels. A master that returns before its loss was noticed would stay master with what
# is left on its disk, so it waits for longer than twice cluster-node-timeout. The first start waits too.
# The configuration has the password, so it is kept in a private folder outside the volume.
# New task files are private too, unless other users can read the existing files.
x-node: &node
  extends: { file: common.yaml, service: data }
  entrypoint: ["sh", "-c"]
  command:
    - |
      sleep 5
      find appendonlydir -type f -perm /044 2>/dev/null | grep -q . || umask 077
      rm -f node.conf
      private=$$(mktemp -d)
      cat >$$private/node.conf <<END
      port 7000
      protected-mode no
      requirepass $$REDISCLI_AUTH
      masterauth $$REDISCLI_AUTH
      save ""
      appendonly yes
      appendfsync always
      maxmemory-policy noeviction
      min-replicas-to-write 1
      min-replicas-max-lag 2
      repl-diskless-sync-delay 0
      cluster-enabled yes
      cluster-node-timeout 2000
      cluster-allow-replica-migration no
      cluster-require-full-coverage no
      END
      exec valkey-server $$private/node.conf

x-store: &store
  DDQ_STORE: "cluster://:${DDQ_STORE_PASSWORD}@198.18.201.11:7000,198.18.201.12:7000,198.18.201.13:7000"
  # Of each shard.
  DDQ_DATA_NODES: "3"

services:
  node1: { <<: *node, networks: { store: { ipv4_address: 198.18.201.11 } }, volumes: ["node1:/var/lib/ddq"] }
  node2: { <<: *node, networks: { store: { ipv4_address: 198.18.201.12 } }, volumes: ["node2:/var/lib/ddq"] }
  node3: { <<: *node, networks: { store: { ipv4_address: 198.18.201.13 } }, volumes: ["node3:/var/lib/ddq"] }
  node4: { <<: *node, networks: { store: { ipv4_address: 198.18.201.14 } }, volumes: ["node4:/var/lib/ddq"] }
  node5: { <<: *node, networks: { store: { ipv4_address: 198.18.201.15 } }, volumes: ["node5:/var/lib/ddq"] }
  node6: { <<: *node, networks: { store: { ipv4_address: 198.18.201.16 } }, volumes: ["node6:/var/lib/ddq"] }
  node7: { <<: *node, networks: { store: { ipv4_address: 198.18.201.17 } }, volumes: ["node7:/var/lib/ddq"] }
  node8: { <<: *node, networks: { store: { ipv4_address: 198.18.201.18 } }, volumes: ["node8:/var/lib/ddq"] }
  node9: { <<: *node, networks: { store: { ipv4_address: 198.18.201.19 } }, volumes: ["node9:/var/lib/ddq"] }

  # Makes the Cluster of the nodes, once; then it has nothing to do and ends.
  create:
    extends: { file: common.yaml, service: data }
    restart: on-failure
    healthcheck: { disable: true }
    entrypoint: ["sh", "-c"]
    command:
      - |
        valkey-cli -h 198.18.201.11 -p 7000 cluster info | grep -q cluster_state:ok && exit
        exec valkey-cli --cluster create 198.18.201.11:7000 198.18.201.12:7000 198.18.201.13:7000 \
          198.18.201.14:7000 198.18.201.15:7000 198.18.201.16:7000 198.18.201.17:7000 198.18.201.18:7000 \
          198.18.201.19:7000 --cluster-replicas 2 --cluster-yes
    networks: [store]
    depends_on:
      node1: &healthy { condition: service_healthy }
      node2: *healthy
      node3: *healthy
      node4: *healthy
      node5: *healthy
      node6: *healthy
      node7: *healthy
      node8: *healthy
      node9: *healthy

  server:
    extends: { file: common.yaml, service: server }
    environment: *store
    deploy: { replicas: 2 }
    # One port for each of them.
    ports: ["${DDQ_PUBLISH:-127.0.0.1:50051-50052}:50051", "${DDQ_PUBLISH_METRICS:-127.0.0.1:50091-50092}:9100"]
    networks: [store]
    depends_on: &created { create: { condition: service_completed_successfully } }
  scheduler:
    extends: { file: common.yaml, service: scheduler }
    environment: *store
    deploy: { replicas: 2 }
    ports: ["${DDQ_PUBLISH_SCHEDULER_METRICS:-127.0.0.1:50093-50094}:9100"]
    networks: [store]
    depends_on: *created
  console:
    extends: { file: common.yaml, service: console }
    ports: ["${DDQ_PUBLISH_CONSOLE:-127.0.0.1:50080}:50080"]
    networks: [store]

networks:
  store:
    ipam:
      config:
        - subnet: 198.18.201.0/24
          # Of those that have no fixed address.
          ip_range: 198.18.201.128/25

volumes: { node1: {}, node2: {}, node3: {}, node4: {}, node5: {}, node6: {}, node7: {}, node8: {}, node9: {} }
