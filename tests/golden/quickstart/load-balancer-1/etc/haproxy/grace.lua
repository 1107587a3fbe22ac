-- Managed by pgstead: what is changed here is put back.
-- HAProxy checks a member by asking its Patroni, which may be slow or restart while PostgreSQL is
-- well. So while the leader's Patroni gives no answer and PostgreSQL's port is open, failed checks do
-- not count: for GRACE seconds, and for as long as an agent proves that it has the leader's lease
-- (lease_task.py). They always count if Patroni says that it does not lead.

local BACKEND = "primary_checks"
local GRACE = 13 -- seconds from the first failed check; they end before the lease can
local ANSWER = 2 -- seconds for a connection to PostgreSQL

-- Results of a check (management guide, 9.1, "check_status").
local LEADS, DOES_NOT_LEAD = "L7OK", "L7STS"
local NO_ANSWER = {
  SOCKERR = true, L4TOUT = true, L4CON = true, L6TOUT = true, L6RSP = true, L7TOUT = true, L7RSP = true
}

local function now()
  local time = core.now()
  return time.sec + time.usec / 1e6
end

-- The server's status, such as "UP 2/3" after one failed check, and the result of its last check.
local function state(server)
  local stats = server:get_stats()
  return stats.status, (stats.check_status or ""):match("%w+$")
end

-- A busy server may answer as late as a frozen one. Ending its sessions would help nobody before
-- another member leads, so it is enough that its kernel accepts a connection.
local function is_listening(server)
  local host, port = server:get_addr():match("^(.*):(%d+)$")
  local socket = core.tcp()
  socket:settimeout(ANSWER)
  local connected = socket:connect(host, tonumber(port))
  socket:close()
  return connected
end

-- By the server's name: when its grace ends, and the server if a failed check was taken back.
local grace_ends, kept = {}, {}

local lease = {} -- the last that was proved: its server's name, when it ends, and whether it is new
local has_leader = false -- whether a member passes its checks

-- A new proof also brings in a leader that is down, as after a start of HAProxy or a failover.
local function needs_keeping(name, status, result)
  local is_proved = lease.is_new and lease.name == name
  return NO_ANSWER[result] and (status:match("^UP %d") or is_proved and status:match("^DOWN"))
end

local function may_stay(name)
  if lease.name then return lease.name == name and now() < lease.ends end
  return now() < grace_ends[name]
end

local function keep(name, server)
  grace_ends[name] = grace_ends[name] or now() + GRACE
  if may_stay(name) and is_listening(server) and needs_keeping(name, state(server)) then
    server:check_force_up()
    if not kept[name] then
      core.Warning("keeping the sessions of " .. name .. ": its Patroni does not answer, but its PostgreSQL listens")
    end
    kept[name] = server
  end
end

local function watch()
  local falling, seen_lease, leads = {}, lease, false
  for name, server in pairs(core.backends[BACKEND].servers) do
    local status, result = state(server)
    if result == LEADS then
      grace_ends[name], kept[name] = nil, nil
      leads = leads or status == "UP"
    elseif result == DOES_NOT_LEAD then
      grace_ends[name], kept[name] = 0, nil
      if lease.name == name then lease = {} end
    elseif needs_keeping(name, status, result) then
      falling[name] = server
    end
  end
  has_leader = leads
  if has_leader then lease = {} end
  for name, server in pairs(kept) do
    if has_leader or not may_stay(name) then
      server:check_force_down()
      grace_ends[name], kept[name] = 0, nil
    end
  end
  if has_leader then return end
  for name, server in pairs(falling) do keep(name, server) end
  seen_lease.is_new = false
end

-- GET tells this clock if a proof is needed. POST /lease?ADDRESS,END is the proof.
core.register_service("lease", "http", function(applet)
  local address, ends = applet.qs:match("^(.+),(%d+)$")
  if applet.method == "POST" and address then
    for name, server in pairs(core.backends[BACKEND].servers) do
      if server:get_addr():match("^(.*):%d+$") == address then
        lease = { name = name, ends = tonumber(ends) - ANSWER - 1, is_new = true }
      end
    end
  end
  local clock = has_leader and "" or string.format("%d", core.now().sec)
  applet:set_status(200)
  applet:add_header("content-length", tostring(#clock))
  applet:start_response()
  applet:send(clock)
end)

core.register_task(function()
  -- After a reload, only the new worker checks the servers.
  while tostring(core.get_info().Stopping) ~= "1" do
    watch()
    rest(150)
  end
end)
