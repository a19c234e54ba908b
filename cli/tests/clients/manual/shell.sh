# The shell in which the manual's examples run. Servers go to the background, as if each had its own terminal.
set -euo pipefail
export FULMAR_SHARDS=1 FULMAR_MAX_MEMORY=256MiB
servers=()

fulmar() {
    [[ $1 == serve ]] || { command fulmar "$@"; return; }
    local log
    log=$(mktemp server-XXXX.log)
    (exec fulmar "$@" >"$log" 2>&1) &
    servers+=($!)
    until grep -q 'listening on' "$log"; do
        kill -0 $! || { cat "$log"; return 1; }
        sleep 0.05
    done
}

# As at a terminal, but an error is a failure.
redis-cli() {
    command redis-cli --no-raw -e "$@" 2>&1
}

stop() {
    ((${#servers[@]} == 0)) || kill -KILL "${servers[@]}" 2>/dev/null || true
    for server in "${servers[@]}"; do wait "$server" 2>/dev/null || true; done
    servers=()
}

ready() {
    for node; do
        until fulmar ping --ready --node "$node" >/dev/null 2>&1; do sleep 0.1; done
    done
}

settled() {
    ready "$@"
    until [[ $(fulmar cluster status --node "$1") == *'moves:    none'* ]]; do sleep 0.1; done
}

three_nodes() {
    for number in 1 2 3; do
        fulmar serve --cluster --bootstrap-expect 3 --join 10.0.0.1:16379 --bind 10.0.0.$number --node-dir node$number \
            --snapshot-dir node$number "$@"
    done
    ready 10.0.0.{1,2,3}:6379
}

# What a user moves in from: Redis with its redis.conf and dump.rdb, and memcached.
old_servers() {
    printf 'bind 10.0.0.9\nprotected-mode no\nmaxmemory 100mb\nrepl-diskless-sync-delay 0\n' >redis.conf
    memcached -u nobody -l 10.0.0.9 >/dev/null 2>&1 &
    servers+=($!)
    redis-server redis.conf >/dev/null 2>&1 &
    servers+=($!)
    until redis-cli -h 10.0.0.9 SET old 1 && (: >/dev/tcp/10.0.0.9/11211); do sleep 0.05; done
    redis-cli -h 10.0.0.9 SAVE
}

trap stop EXIT
