#!/usr/bin/env bash
# Replace the processes of sentinel.yaml by those of the image that .env names now, one after the other, each
# when the one before is healthy. The master hands over to a replica first, so that no write is lost or waits long.
set -euo pipefail

cd "$(dirname "$0")"

compose() { docker compose --file sentinel.yaml "$@"; }

replace() {
    compose up --detach --wait --no-deps "$1" 2>.upgrade.log || {
        cat .upgrade.log >&2
        echo "upgrade: $1 is not healthy; what follows it was not replaced" >&2
        exit 1
    }
    rm -f .upgrade.log
}

# The node reports the role of a replica before a guard has completed the failover.
is_master() {
    compose exec --no-TTY "$1" valkey-cli -p 7000 info replication | grep -E 'role:master|failover-in-progress' >/dev/null
}

is_in_sync() {
    compose exec --no-TTY "$1" valkey-cli -p 7000 info replication | grep -E 'role:master|master_link_status:up' >/dev/null
}

# The Sentinel can crash if the old master stops before the Sentinel has seen the promotion.
is_promoting() { compose exec --no-TTY sentinel1 valkey-cli -p 26379 sentinel master mymaster | grep wait_promotion >/dev/null; }

hand_over() {
    compose exec --no-TTY sentinel1 valkey-cli -e -p 26379 sentinel failover mymaster coordinated >/dev/null
    for _ in $(seq 30); do
        is_master "$1" || is_promoting || return 0
        sleep 1
    done
    echo "upgrade: $1 is still the master; look at the logs of the Sentinels" >&2
    exit 1
}

for service in server scheduler console sentinel1 sentinel2 sentinel3; do
    echo "upgrade: $service"
    replace "$service"
done

echo "upgrade: the data nodes, the master last"
# A node that is down comes first: without it, the restart of the other replica would stop all writes.
for node in data1 data2 data3; do
    is_in_sync "$node" || replace "$node"
done
master=
for node in data1 data2 data3; do
    if is_master "$node"; then master=$node; else replace "$node"; fi
done
if [ -n "$master" ]; then
    hand_over "$master"
    replace "$master"
fi
