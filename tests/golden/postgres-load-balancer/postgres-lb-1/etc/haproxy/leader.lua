-- Managed by pgstead: what is changed here is put back.
-- In a planned handover the leader's machine says what HAProxy's checks would find only later.
-- POST /leader lets new writers wait, and POST /leader?ADDRESS sends them to that server.

local SOCKET = [==[@{path:/run/haproxy/hold.sock}]==]
local CHECKED = "primary" -- the backend whose checks find the leader
local LONGEST = 20 -- seconds; whoever lets writers wait may be killed

local held_until, former = 0, {}

local function is_up(server)
  return server:get_stats().status:match("^UP") ~= nil
end

-- The wait also ends when the checks find a new leader.
function writers_wait()
  if core.now().sec >= held_until then return false end
  for name, server in pairs(core.backends[CHECKED].servers) do
    if not is_up(server) then
      former[name] = nil
    elseif not former[name] then
      held_until = 0
    end
  end
  return held_until > 0
end

local function hold()
  held_until, former = core.now().sec + LONGEST, {}
  for name, server in pairs(core.backends[CHECKED].servers) do former[name] = is_up(server) end
end

local function lead(address)
  local servers, leader = core.backends[CHECKED].servers, nil
  for name, server in pairs(servers) do
    if server:get_addr():match("^(.*):%d+$") == address then leader = name end
  end
  if not leader then return end
  servers[leader]:check_force_up()
  for name, server in pairs(servers) do
    if name ~= leader then server:check_force_down() end
  end
  held_until = 0
end

core.register_service("leader", "http", function(applet)
  if applet.method == "POST" then
    if doubt_leader then doubt_leader() end -- see checks.lua
    if applet.qs == "" then hold() else lead(applet.qs) end
  end
  applet:set_status(200)
  applet:add_header("content-length", "0")
  applet:start_response()
end)

-- An action that sleeps may miss its time in HAProxy 2.6, so it waits for this service instead.
core.register_service("end_of_handover", "tcp", function(applet)
  while core.now().sec < held_until do core.msleep(10) end
  applet:send("\n")
end)

core.register_action("await_handover", { "tcp-req" }, function()
  if not writers_wait() then return end
  local socket = core.tcp()
  socket:settimeout(LONGEST)
  if socket:connect(SOCKET) then socket:receive(1) end
  socket:close()
end)

core.register_task(function()
  while true do core.msleep(writers_wait() and 100 or 500) end
end)
