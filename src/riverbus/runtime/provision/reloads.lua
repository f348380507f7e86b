-- Closes the connections of a frozen Riverbus node in an HAProxy process that a reload has replaced.
--
-- After a reload, the old process keeps its WebSockets and subscribers until they leave, but HAProxy stops its health
-- checks. This script takes over there, with the same rule: a node that leaves two checks in a row unanswered loses its
-- connections, and any answer counts.
--
-- The script checks the servers of each backend named `PREFIXlisteners`. It closes the connections of the servers with
-- the same name in that backend, in `PREFIXnewcomers` and in `PREFIXredis`.

local INTERVAL_MS = 1000
local TIMEOUT_S = 1
local FAILURES_MAX = 2
local LASTING = { "listeners", "newcomers", "redis" }
-- A configuration that uses the PROXY protocol sets this variable to the header for checks.
local REQUEST = (os.getenv("PROXY_CHECK_HEADER") or "") .. "GET /ready HTTP/1.0\r\n\r\n"

local function now_s()
    local now = core.now()
    return now.sec + now.usec / 1e6
end

-- True unless the node is unreachable or silent. A node that closes the connection is alive too.
local function answers(server)
    local host, port = server:get_addr():match("^(.+):(%d+)$")
    local socket = core.tcp()
    socket:settimeout(TIMEOUT_S)
    local is_alive = socket:connect(host, port) ~= nil
    if is_alive then
        local sent_at = now_s()
        socket:send(REQUEST)
        is_alive = socket:receive(1) ~= nil or now_s() - sent_at < TIMEOUT_S * 0.9
    end
    socket:close()
    return is_alive
end

local function watch(prefix, name, server)
    local failures = 0
    while true do
        if failures == 0 then
            core.msleep(INTERVAL_MS)
        end
        failures = (core.get_info().Stopping == 0 or answers(server)) and 0 or failures + 1
        if failures >= FAILURES_MAX then
            failures = 0
            for _, kind in ipairs(LASTING) do
                local backend = core.backends[prefix .. kind]
                local twin = backend and backend.servers[name]
                if twin and twin:get_stats().scur > 0 then
                    core.Warning(("server %s%s/%s does not answer: closing its connections"):format(prefix, kind, name))
                    twin:shut_sess()
                end
            end
        end
    end
end

core.register_task(function()
    for backend_name, backend in pairs(core.backends) do
        local prefix = backend_name:match("^(.*)listeners$")
        for name, server in pairs(prefix and backend.servers or {}) do
            core.register_task(function()
                watch(prefix, name, server)
            end)
        end
    end
end)
