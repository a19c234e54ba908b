# Increments a key for ever through the Sentinel client of redis-rb, and prints each result.
require "redis"

$stdout.sync = true
sentinels = ARGV.map { |port| { host: "127.0.0.1", port: Integer(port) } }
client = Redis.new(url: "redis://mymaster", sentinels: sentinels, role: :master)
replica = Redis.new(url: "redis://mymaster", sentinels: sentinels, role: :slave)
loop do
  sleep 0.02
  puts "wrote #{client.incr('redis-rb')}"
  puts "read" if ENV["READ_AT_REPLICA"] && replica.get("redis-rb")
rescue Redis::BaseError => e
  warn e
end
