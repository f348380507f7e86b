-- Limits the work that HAProxy gives each Riverbus node when a crowd of browsers connects at once.
--
-- A "newcomer" is a request for a WebSocket or an event stream that has no response yet. Each server of a backend whose
-- name ends in `newcomers` works on at most WINDOW of them, and the others wait in HAProxy's queue. A fast node thus
-- admits browsers faster than a slow one, and a publish never waits behind more than WINDOW handshakes.
--
-- A server's `maxconn` also counts the connections that are already established. The backend's stick table counts
-- those, and this script keeps `maxconn` at that count plus WINDOW.

local WINDOW = 32
local ADJUST_MS = 100 -- how soon `maxconn` follows when established connections close
local STALLED_ADJUSTMENTS = 12 -- longer than `timeout connect`
local BROWSER_BYTES = 128 * 1024 -- twice the memory that HAProxy and the kernel need for an idle browser with TLS
local BROWSERS_SHARE = 0.95 -- of HAProxy's connections. The rest is reserved for backends and Redis clients
local WARNING_INTERVAL_S = 10

local windows = {} -- by "backend/server"
local connections_max, is_full, warned_at = 0, false, 0

local function established(window)
    local entry = window.backend.stktable:lookup(window.name)
    return entry and entry.conn_cur or 0
end

local function set_limit(window)
    window.server:set_maxconn(established(window) + WINDOW + window.extra)
end

-- Some requests wait at the node without causing work, for example for an identity provider. They must not block other
-- browsers, so a full window doubles if none of its requests gets a response and none has to retry its connection.
local function adjust(window)
    local stats = window.server:get_stats()
    local in_progress, retries = stats.scur - established(window), stats.wretr + stats.wredis + stats.econ
    local is_stalled = in_progress >= WINDOW + window.extra and retries == window.retries
    window.stalled, window.retries = is_stalled and window.stalled + 1 or 0, retries
    if window.stalled >= STALLED_ADJUSTMENTS then
        window.extra, window.stalled = 2 * window.extra + WINDOW, 0
    elseif in_progress < window.extra then
        window.extra = math.max(in_progress, 0)
    end
    set_limit(window)
end

local function memory_bytes()
    for line in io.lines("/proc/meminfo") do
        local kibibytes = line:match("^MemTotal:%s+(%d+)")
        if kibibytes then
            return kibibytes * 1024
        end
    end
end

core.register_init(function()
    for backend_name, backend in pairs(core.backends) do
        if backend_name:match("newcomers$") then
            for name, server in pairs(backend.servers) do
                local window = { backend = backend, name = name, server = server, extra = 0, stalled = 0 }
                windows[backend_name .. "/" .. name] = window
            end
        end
    end
    -- Without a `maxconn` line, HAProxy derives Maxconn from its limit of open files.
    connections_max = math.floor(math.min(core.get_info().Maxconn, memory_bytes() / BROWSER_BYTES) * BROWSERS_SHARE)
end)

core.register_task(function()
    while true do
        for _, window in pairs(windows) do
            adjust(window)
        end
        is_full = core.get_info().CurrConns >= connections_max
        core.msleep(ADJUST_MS)
    end
end)

core.register_action("admit_next", { "http-res" }, function(txn)
    local window = windows[txn.f:be_name() .. "/" .. txn.f:srv_name()]
    window.extra, window.stalled = math.max(window.extra - 1, 0), 0
    set_limit(window)
end)

core.register_fetches("is_full", function()
    local now = core.now().sec
    if is_full and now >= warned_at + WARNING_INTERVAL_S then
        warned_at = now
        core.Warning(("new browsers are refused: this machine's open files or memory allow %d"):format(connections_max))
    end
    return is_full
end)
