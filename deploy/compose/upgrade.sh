#!/usr/bin/env bash
# Replace the processes of sentinel.yaml by those of the image that .env names now, one after the other, each
# when the one before is healthy. The master hands over to a replica first, so that no write is lost or waits long.
set -euo pipefail

cd "$(dirname "$0")"

# Two runs at once would stop two data nodes together. macOS has no flock.
if command -v flock >/dev/null; then
    exec 9<.
    flock --nonblock 9 || { echo "upgrade: waiting for another upgrade.sh to end" >&2 && flock 9; }
fi

compose() { docker compose --file sentinel.yaml "$@"; }

# New servers confirm nothing while a node of 0.10.0 has its default, everysec. Such a node returns to that default
# when it restarts, so this is repeated before each step. A node that is down is reported at its turn.
sync_every_write() {
    local node
    for node in data1 data2 data3; do
        compose exec --no-TTY "$node" valkey-cli -p 7000 config set appendfsync always >/dev/null 2>&1 || true
    done
}

replace() {
    sync_every_write
    compose up --detach --wait --no-deps "${@:2}" "$1" 2>.upgrade.log || {
        cat .upgrade.log >&2
        echo "upgrade: $1 is not healthy; what follows it was not replaced" >&2
        exit 1
    }
    rm -f .upgrade.log
}

# Compose replaces all containers of a service at once, so the last container is replaced ahead of the others.
replace_last_container() {
    local last
    last=$(compose ps --all --quiet "$1" | sed 1d | tail -n 1)
    [ -n "$last" ] || return 0
    docker stop "$last" >/dev/null
    docker rm "$last" >/dev/null
    replace "$1" --no-recreate
}

# The node reports the role of a replica before a guard has completed the failover.
is_master() {
    compose exec --no-TTY "$1" valkey-cli -p 7000 info replication | grep -E 'role:master|failover-in-progress' >/dev/null
}

is_in_sync() {
    compose exec --no-TTY "$1" valkey-cli -p 7000 info replication | grep -E 'role:master|master_link_status:up' >/dev/null
}

# Waits for all data nodes except the one that $2 names. $1 is the step that must wait.
wait_until_in_sync() {
    local node behind said=
    for _ in $(seq 600); do
        behind=
        for node in data1 data2 data3; do
            [ "$node" = "${2-}" ] || is_in_sync "$node" 2>/dev/null || behind+=" $node"
        done
        [ -n "$behind" ] || return 0
        [ "$behind" = "$said" ] || echo "upgrade: waiting to $1; not in sync:$behind" >&2
        said=$behind
        sleep 1
    done
    echo "upgrade: gave up waiting to $1; not in sync after over 10 minutes:$behind. Look at their logs, and run upgrade.sh again" >&2
    exit 1
}

replace_data_node() {
    wait_until_in_sync "replace $1" "$1"
    replace "$1"
}

# The Sentinel can crash if the old master stops before the Sentinel has seen the promotion.
is_promoting() { compose exec --no-TTY sentinel1 valkey-cli -p 26379 sentinel master mymaster | grep wait_promotion >/dev/null; }

# A Sentinel can take 10 s to see that a replica has returned, and answers NOGOODSLAVE until then.
order_failover() {
    local reply
    for _ in $(seq 30); do
        reply=$(compose exec --no-TTY sentinel1 valkey-cli -e -p 26379 sentinel failover mymaster coordinated 2>&1) && return 0
        [[ $reply == *NOGOODSLAVE* ]] || break
        sleep 1
    done
    echo "upgrade: sentinel1 has rejected the failover; look at its log, and run upgrade.sh again: $reply" >&2
    exit 1
}

# The old master is replaced next, so the two other nodes must be in sync to form a majority.
hand_over() {
    wait_until_in_sync "move the master from $1"
    is_master "$1" || return 0
    order_failover
    for _ in $(seq 30); do
        is_master "$1" || is_promoting || return 0
        sleep 1
    done
    echo "upgrade: $1 is still the master; look at the logs of the Sentinels" >&2
    exit 1
}

# A node with terms cannot join a running store without them.
require_terms() {
    local node stamp
    for _ in $(seq 60); do
        for node in data1 data2 data3; do
            is_master "$node" 2>/dev/null || continue
            stamp=$(compose exec --no-TTY "$node" valkey-cli -e -p 7000 hmget ddq:term enabled members) || continue
            [[ $stamp != 1*=* ]] || return 0
            echo "upgrade: nothing was replaced, because the store has no terms. Enable them, and run upgrade.sh again:" \
                "docker compose --file $(printf %q "$PWD/sentinel.yaml") exec $node ddq terms enable" >&2
            exit 1
        done
        sleep 1
    done
    echo "upgrade: nothing was replaced, because the store has no master. Look at the logs of the data nodes" >&2
    exit 1
}

compose config --quiet || {
    echo "upgrade: nothing was replaced. In a new checkout, copy .env and secrets/ from the deployment to $PWD;" \
        "prepare.sh would make new ones that the deployment does not know" >&2
    exit 1
}

# No server is healthy while the store waits for a stopped data node. A node that cannot start is reported at its turn.
compose up --detach --no-deps --no-recreate data1 data2 data3 2>/dev/null || true
require_terms
for _ in $(seq 30); do
    sync_every_write
    compose ps server scheduler | grep unhealthy >/dev/null || break
    sleep 1
done

for service in server scheduler console sentinel1 sentinel2 sentinel3; do
    echo "upgrade: $service"
    replace_last_container "$service"
    replace "$service"
done

echo "upgrade: the data nodes, the master last"
# A node that is down comes first: without it, the restart of the other replica would stop all writes.
for node in data1 data2 data3; do
    is_in_sync "$node" || replace "$node"
done
master=
for node in data1 data2 data3; do
    if is_master "$node"; then master=$node; else replace_data_node "$node"; fi
done
if [ -n "$master" ]; then
    hand_over "$master"
    replace_data_node "$master"
fi
