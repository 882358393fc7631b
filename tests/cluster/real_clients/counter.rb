# ruby counter.rb MODE PORT...; see test_real_clients.py.
require "redis"
mode, *ports = ARGV
nodes = ports.map { |port| { host: "127.0.0.1", port: port.to_i } }
options = { "plain" => nodes[0], "sentinel" => { url: "redis://s0", sentinels: nodes }, "cluster" => { cluster: nodes } }
client = Redis.new(options[mode])
$stdout.sync = true
$stdin.each_line(chomp: true) do |key|
  puts client.incr(key)
rescue StandardError => error
  puts error.message.inspect
end
