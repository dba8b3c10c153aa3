#!/bin/sh
# Processes items until the queue is empty and none is in progress. Each item is leased: if its
# worker dies, the lease expires and another worker requeues it. Multi-key updates are Lua scripts,
# which Redis runs atomically, so an item is never taken without a lease.
set -e
queue() { redis-cli -h redis "$@"; }
take="local item = redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'RIGHT')
if item then redis.call('SET', KEYS[3] .. item, ARGV[1], 'EX', 10) end
return item"
finish="if redis.call('LREM', KEYS[1], 1, ARGV[1]) == 1
then redis.call('RPUSH', KEYS[2], ARGV[1]) end"
requeue="if redis.call('EXISTS', KEYS[1]) == 0 and redis.call('LREM', KEYS[2], 1, ARGV[1]) == 1
then redis.call('LPUSH', KEYS[3], ARGV[1]) end"
while true; do
  item=$(queue EVAL "$take" 3 job2 job2:taken job2:lease: "$HOSTNAME")
  if [ -z "$item" ]; then
    [ "$(queue LLEN job2:taken)" = 0 ] && break
    for taken in $(queue LRANGE job2:taken 0 -1); do
      queue EVAL "$requeue" 3 "job2:lease:$taken" job2:taken job2 "$taken" > /dev/null
    done
    sleep 0.2
    continue
  fi
  echo "Working on $item"
  queue EVAL "$finish" 2 job2:taken job2:done "$item" > /dev/null
done
echo "Queue empty, exiting"
