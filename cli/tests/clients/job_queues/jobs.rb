# Jobs of Sidekiq, which print their numbers. Some are scheduled.
#
#     PORT=... sidekiq -r ./jobs.rb
#     PORT=... ruby jobs.rb FIRST [COUNT]
require "sidekiq"

Sidekiq.redis = {url: "redis://#{ENV.fetch("SERVER", "127.0.0.1")}:#{ENV.fetch("PORT")}"}
Sidekiq.options[:poll_interval_average] = 0.2
$stdout.sync = true

class Announce
  include Sidekiq::Worker

  def perform(number)
    $stdout.write("done #{number}\n")
  end
end

def keep_adding(first)
  (first..).each do |number|
    sleep 0.1
    Announce.perform_async(number)
    puts "added #{number}"
  rescue Redis::BaseError
    next
  end
end

if $PROGRAM_NAME == __FILE__
  first, count = ARGV.map(&:to_i)
  keep_adding(first) unless count
  (first...first + count).each { |number| number % 50 == 0 ? Announce.perform_in(0.2, number) : Announce.perform_async(number) }
end
