# The jobs of shop.rb, for Debian's Sidekiq. Each run is printed, so the record does not depend on the server.

require "json"
require "sidekiq"

URL = "redis://127.0.0.1:#{JSON.parse(ARGV.last).fetch("port")}"
HOUR = 3600

def report(word, value)
  $stdout.syswrite("#{word} #{JSON.generate(value)}\n")
end

Redis.silence_deprecations = true # Debian's redis gem is newer than its Sidekiq.
Sidekiq.redis = { url: URL }
Sidekiq.options[:poll_interval_average] = 0.2
Sidekiq.error_handlers.replace([->(error, _) { report("error", error.full_message) unless error.is_a?(Declined) }])

class Declined < StandardError; end

class Ship
  include Sidekiq::Worker

  def perform(order)
    report("done", order)
  end
end

# Fails at its first attempt.
class Charge
  include Sidekiq::Worker
  sidekiq_retry_in { HOUR }

  def perform(order)
    attempt = Sidekiq.redis { |redis| redis.hincrby("attempts", order, 1) }
    raise Declined if attempt == 1

    report("done", order)
  end
end
