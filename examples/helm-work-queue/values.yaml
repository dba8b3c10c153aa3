# Must provide redis-server, redis-cli and a shell.
image: redis
# The work of one release revision.
items: [apple, banana, cherry, date]
workers: 2
redis:
  maxMemory: 32mb
