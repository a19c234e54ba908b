# Dalli, which speaks the binary protocol. The arguments are the ports of two clients.
require 'dalli'

def equal(got, want, what)
  abort "#{what}: #{got.inspect[0, 300]}" unless got == want
end

one, other = ARGV.map { |port| Dalli::Client.new("127.0.0.1:#{port}", socket_timeout: 10) }
page = { title: 'Fulmar', body: Random.bytes(100_000) }
many = (0...500).to_h { |number| ["many#{number}", number] }
one.set('page', page, 60)
one.multi { many.each { |key, value| one.set(key, value) } }
equal [other.get('page'), other.get_multi(*many.keys, 'none')], [page, many], 'get'
_, token = one.get_cas('page')
equal [!!other.set_cas('page', 'new', token), !!one.set_cas('page', 'lost', token), !!one.add('page', 1)], [true, false, false], 'cas'
equal [one.incr('n', 1, 60, 10), other.incr('n', 5), one.decr('n', 20), one.incr('none')], [10, 15, 0, nil], 'counters'
equal [one.touch('page', 5), other.gat('page', 9), one.fetch('fetched') { 7 }, other.fetch('fetched') { 8 }], [true, 'new', 7, 7], 'touch'
equal [one.stats.values.first.key?('curr_items'), one.delete('page'), one.flush, other.get('n')], [true, true, [true], nil], 'flush'
