# The commands of the pods in controls.py. $ADDRESSES has the stable address of each pod.
read -ra addresses <<< "$ADDRESSES"
own=${addresses[${HOSTNAME##*-}]}

sentinel() { env -u REDISCLI_AUTH timeout 1 redis-cli -h "$1" -p 26379 sentinel "$2" main; }
primary_known_to() { sentinel "$1" get-master-addr-by-name | head -1; }

case $1 in
redis)
    # A former primary that has been replaced returns as a replica.
    if [ -e /data/appendonlydir ]; then
        for address in "${addresses[@]}"; do
            [ "$address" = "$own" ] || primary=${primary:-$(primary_known_to "$address")}
        done
    fi
    primary=${primary:-${addresses[0]}}
    echo "replica-announce-ip $own" > /data/redis.conf
    [ "$primary" = "$own" ] || echo "replicaof $primary 6379" >> /data/redis.conf
    exec redis-server /data/redis.conf --requirepass "$REDISCLI_AUTH" --masterauth "$REDISCLI_AUTH" \
        --dir /data --appendonly yes --appendfsync always --save "" \
        --repl-diskless-sync-delay 0 --repl-backlog-size 32mb
    ;;
sentinel)
    [ -e /data/sentinel.conf ] || printf 'sentinel %s\n' "announce-ip $own" "monitor main ${addresses[0]} 6379 2" \
        "auth-pass main $REDISCLI_AUTH" "down-after-milliseconds main 1000" \
        "failover-timeout main $FAILOVER_TIMEOUT_MS" > /data/sentinel.conf
    exec redis-server /data/sentinel.conf --sentinel
    ;;
hand-over)
    [ "$(primary_known_to 127.0.0.1)" = "$own" ] || exit 0
    redis-cli client pause 15000 write
    sentinel 127.0.0.1 failover
    while [ "$(primary_known_to 127.0.0.1)" = "$own" ] && ((SECONDS < 10)); do sleep 0.05; done
    redis-cli client kill type normal
    ;;
esac
