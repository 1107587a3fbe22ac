-- Managed by pgstead: what is changed here is put back.
-- HAProxy's check asks Patroni, with small packets. It passes although this host may not reach the
-- leader's PostgreSQL, or only with small packets. Such a leader gets the weight 0 here. That closes
-- the port and gives up a virtual address, so that clients go to another load balancer.

local CONNECT = 1.2 -- seconds; a lost SYN is sent again after one
local QUICK, SLOW = 0.2, 0.7 -- seconds for an answer
local PAUSE = 2 -- seconds between two trials while all is well and there are sessions

-- A request for GSS encryption of that size. PostgreSQL answers it before any login, and logs
-- nothing if the client then leaves. It reads at most 10,000 bytes.
local function request(size)
  return string.pack(">I4I4", size, 80877104) .. ("\0"):rep(size - 8)
end
local SMALL, LARGE = request(8), request(9500)

local function ask(server, question, seconds)
  local host, port = server:get_addr():match("^(.*):(%d+)$")
  local socket = core.tcp()
  socket:settimeout(CONNECT)
  local connected = socket:connect(host, tonumber(port))
  -- Setting a timeout raises an error once the connection has ended, which would end this task.
  local answered = pcall(socket.settimeout, socket, seconds) and connected
    and socket:send(question) and socket:receive(1)
  socket:close()
  return connected, answered
end

-- A server that answers no request at all is busy or frozen. Another load balancer would not help.
local function is_out_of_reach(server)
  local connected, answered = ask(server, LARGE, SLOW)
  if answered then return false end
  if not connected then return true end
  return select(2, ask(server, SMALL, QUICK)) and not select(2, ask(server, LARGE, SLOW))
end

-- By the server's name: when it was last in reach, and how many trials have failed since.
local reached, failures = {}, {}

local function try(name, server, stats)
  local is_open = server:get_weight() ~= 0
  local is_due = not reached[name] or (stats.scur > 0 and core.now().sec - reached[name] >= PAUSE)
  if is_open and not is_due then return end
  if not is_out_of_reach(server) then
    reached[name], failures[name] = core.now().sec, 0
    if not is_open then server:set_weight("1") end
    return
  end
  failures[name] = (failures[name] or 0) + 1
  doubt_leader() -- see checks.lua
  if is_open and failures[name] >= (reached[name] and 3 or 1) then
    core.Warning("no clients for " .. name .. ": its Patroni answers, but its PostgreSQL is out of reach")
    server:set_weight("0")
  end
  if failures[name] >= 3 then end_sessions("primary", name) end
end

core.register_task(function()
  -- After a reload, only the new worker checks the servers.
  while tostring(core.get_info().Stopping) ~= "1" do
    for name, server in pairs(core.backends.primary.servers) do
      local stats, is_closed = server:get_stats(), server:get_weight() == 0
      if stats.status:match("^UP") or (is_closed and stats.status:match("^DRAIN")) then
        try(name, server, stats)
      else
        reached[name], failures[name] = nil, nil
        if is_closed then server:set_weight("1") end
      end
    end
    rest(300)
  end
end)
