# A site with Sidekiq's queues in database 0, Rails' cache in database 1, and Rails' sessions in database 2.
# Nothing here retries. An error of the server is printed, or becomes a 500.

require "active_support/all"
require "action_dispatch"
require "rack"
require "sidekiq/api"
require "webrick"
require_relative "jobs"

def store(database)
  ActiveSupport::Cache.lookup_store(
    :redis_cache_store,
    url: "#{URL}/#{database}", read_timeout: 5, pool_size: 8, compress: false,
    error_handler: ->(exception:, **) { report("error", exception.full_message) } # Rails would hide it as a miss.
  )
end

CACHE = store(1)
SESSIONS = store(2)

def order(name, kind)
  case kind
  when "immediate" then Ship.perform_async(name)
  when "soon" then Ship.perform_in(0.5, name)
  when "scheduled" then Ship.perform_in(HOUR, name)
  when "retried" then Charge.perform_async(name)
  end
  Sidekiq.redis { |redis| redis.publish("orders", name) }
end

def page(name, size)
  rendered = Random.new(size).bytes(size)
  is_hit = true
  cached = CACHE.fetch("page:#{name}", expires_in: HOUR) do
    is_hit = false
    rendered
  end
  raise "the cache changed the page #{name}" unless cached == rendered

  is_hit
end

# The jobs that wait for their time, by their order.
def waiting
  [*Sidekiq::ScheduledSet.new, *Sidekiq::RetrySet.new].index_by { |job| job.args.first }
end

def answer(request)
  given = request.params
  case request.path
  when "/login" then request.session["user"] = given["user"]
  when "/user" then request.session["user"]
  when "/order" then order(given["name"], given["kind"])
  when "/page" then page(given["name"], Integer(given["size"]))
  when "/waiting" then waiting.transform_values(&:score)
  when "/due" then waiting.fetch_values(*given["names"].split(",")).map { |job| job.reschedule(Time.now) }
  end
end

site = Rack::Builder.app do
  use ActionDispatch::Cookies
  use ActionDispatch::Session::CacheStore, cache: SESSIONS, expire_after: HOUR, same_site: :lax
  run ->(env) { [200, {}, [JSON.generate(answer(Rack::Request.new(env)))]] }
end

Rack::Handler::WEBrick.run(
  site, Host: "127.0.0.1", Port: 0, AccessLog: [],
  AcceptCallback: ->(socket) { socket.setsockopt(:TCP, :NODELAY, true) }
) { |server| report("listening", server[:Port]) }
