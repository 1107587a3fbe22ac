-- Managed by pgstead: what is changed here is put back.
-- A reload starts a new worker, and leaves the old one with its sessions until they end. HAProxy
-- checks the servers in the new one only, which first takes all of them for up. So here the worker
-- that checks writes down what it finds, for the next to begin with, and an old one asks it which
-- servers are down, and cuts its own sessions there.

local SOCKET = [==[@{path:/run/haproxy/admin.sock}]==]
local STATES = [==[@{path:/run/haproxy/servers}]==]
local CHECKED = "primary_checks" -- the backend whose checks find the leader
local PAUSE = 1 -- seconds

-- Columns of "show servers state" (management guide, 9.3). Those after COLUMNS may be left out;
-- read back, some of them draw warnings.
local BACKEND, ADDRESS, STATE, SINCE, CHECK, PORT, COLUMNS = 2, 5, 6, 10, 11, 19, 20
local FIRST_RESULT = 3 -- a lower status means that no check has ended yet
local DOWN = "0"
local NO_RESULT, LEADS, DOES_NOT_LEAD = "1", "15", "17"
local CHECK_FLAGS, CONFIGURED, ENABLED, PAUSED = 14, 2, 4, 8

-- A row of words for each server, as the worker that checks sees it; none if it does not answer.
local function servers()
  local socket, rows = core.tcp(), {}
  socket:settimeout(PAUSE)
  if socket:connect(SOCKET) and socket:send("show servers state\n") then
    for line in (socket:receive("*a") or ""):gmatch("[^\n]+") do
      local words = {}
      for word in line:gmatch("%S+") do words[#words + 1] = word end
      if #words >= COLUMNS and words[1] ~= "#" then rows[#rows + 1] = words end
    end
  end
  socket:close()
  return rows
end

local function write(text)
  local new = STATES .. "." .. core.get_info().Pid
  local file = io.open(new, "w")
  if file then
    file:write(text)
    file:close()
    os.rename(new, STATES)
  end
end

local written
local function keep(rows)
  local lines = { "1" } -- the version of the format
  for _, words in ipairs(rows) do
    words[SINCE] = "0" -- it would differ each second
    words[CHECK] = NO_RESULT -- the leader may change before the next worker reads this
    words[CHECK_FLAGS] = tonumber(words[CHECK_FLAGS]) | ENABLED -- whatever checks.lua has suspended
    lines[#lines + 1] = table.concat(words, " ", 1, COLUMNS)
  end
  local text = table.concat(lines, "\n") .. "\n"
  if text ~= written then
    write(text)
    written = text
  end
end

local was_up = {} -- by address: whether a later worker has had it for the leader

-- A leader that is down only by the file stays so while its Patroni is silent. That says nothing
-- against its sessions, unless another member leads.
local function may_still_lead(words, rows)
  if words[BACKEND]:match("^read_only") or was_up[words[ADDRESS]] then return false end
  for _, check in ipairs(rows) do
    local against = check[ADDRESS] == words[ADDRESS] and DOES_NOT_LEAD or LEADS
    if check[BACKEND] == CHECKED and check[CHECK] == against then return false end
  end
  return true
end

-- By address: a name may stand for another server after a reload.
local function cut(rows)
  local down, unchecked = {}, {}
  for _, words in ipairs(rows) do
    local flags = tonumber(words[CHECK_FLAGS]) & (CONFIGURED | ENABLED | PAUSED)
    if flags == (CONFIGURED | ENABLED) and tonumber(words[CHECK]) < FIRST_RESULT then
      unchecked[words[ADDRESS]] = true
    end
  end
  for _, words in ipairs(rows) do
    local place = words[BACKEND] .. " " .. words[ADDRESS] .. ":" .. words[PORT]
    down[place] = words[STATE] == DOWN and not unchecked[words[ADDRESS]]
      and not may_still_lead(words, rows)
  end
  for name, backend in pairs(core.backends) do
    for _, server in pairs(backend.servers) do
      if down[name .. " " .. server:get_addr()] then server:shut_sess() end
    end
  end
end

local file = io.open(STATES)
local before = file and file:read("a") or ""
if file then file:close() else write("1\n") end -- HAProxy warns where there is none

-- A server that no worker has just checked may be a standby, so it gets no client before its check.
if not os.getenv("HAPROXY_MWORKER_REEXEC") then before = "" end -- the master sets it in a reload
core.register_init(function()
  for name, server in pairs(core.backends[CHECKED].servers) do
    if not before:find(" " .. CHECKED .. " %d+ " .. name:gsub("%p", "%%%0") .. " ") then
      server:check_force_down()
    end
  end
  -- Nor any reader: it may lag, or sort text differently from the indexes.
  local reads = core.backends.read_only_checks and "read_only_checks" or "read_only"
  for name, server in pairs(core.backends[reads].servers) do
    if not before:find(" " .. reads .. " %d+ " .. name:gsub("%p", "%%%0") .. " ") then
      server:check_force_down()
    end
  end
end)

core.register_task(function()
  -- An old worker cannot list its sessions (sessions.lua), so it waits until none is connecting.
  local seconds_left = core.event_sub and 45.0 or 0
  while true do
    local rows = servers()
    local old = tostring(core.get_info().Stopping) == "1"
    if #rows > 0 and not old then keep(rows) end
    for _, words in ipairs(old and rows or {}) do
      if words[BACKEND] == CHECKED and words[STATE] ~= DOWN then was_up[words[ADDRESS]] = true end
    end
    if old and seconds_left <= 0 then cut(rows) elseif old then seconds_left = seconds_left - PAUSE end
    core.sleep(PAUSE)
  end
end)

-- A leader that is up only by the file has been replaced once another passes its check. If it is
-- frozen, its own checks would take seconds to tell.
core.register_task(function()
  repeat
    local inherited, has_leader = {}, false
    for _, server in pairs(core.backends[CHECKED].servers) do
      local stats = server:get_stats()
      if stats.status:match("^UP") then
        local result = stats.check_status or ""
        if result:match("INI$") then inherited[#inherited + 1] = server end
        has_leader = has_leader or result:match("L7OK$")
      end
    end
    for _, server in ipairs(has_leader and inherited or {}) do server:check_force_down() end
    core.msleep(50)
  until has_leader or #inherited == 0 or tostring(core.get_info().Stopping) == "1"
end)

-- libpq tries its next host if a connection is refused, but not if it is accepted and closed. So a
-- port that leads to no server does not listen. Both calls do nothing if all is so already.
local function listen(name, open)
  local proxy = core.frontends[name]
  if open then proxy:resume() else proxy:pause() end
end

local function has_server(name)
  return core.backends[name]:get_stats().act > 0
end

core.register_task(function()
  -- An old worker shares its sockets with the new one.
  while tostring(core.get_info().Stopping) ~= "1" do
    local primary = has_server("primary")
    listen("primary", primary)
    listen("read_only", has_server("read_only"))
    rest(primary and 200 or 20)
  end
end)
