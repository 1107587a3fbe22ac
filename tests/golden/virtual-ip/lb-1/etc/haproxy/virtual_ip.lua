-- Managed by pgstead: what is changed here is put back.
-- Tells keepalived whether this load balancer must leave the virtual address to others: if it cannot
-- reach the primary, and another one can or none of them is heard. While all are in touch and none
-- has a primary, as in a failover, the address stays where it is.

local VERDICT = [==[@{path:/run/haproxy/leave-virtual-ip}]==] -- holds 1 to leave the address, else 0
local VIRTUAL, PORT = "10.0.0.100", 5000

-- For how many seconds a reason must last until the holder gives way, which ends all connections.
-- Load balancers do not see a new primary at the same moment. One that does not hold the address
-- gives way at once: a second after it has last heard the holder, it would take the address.
local PATIENCE = { alone = 0.5, other = 2.0, route = 0 }
local ALONE = "it reaches neither the primary nor another load balancer"
local OTHER = "it does not reach the primary, and another load balancer does"

local SSL_REQUEST = string.pack(">I4I4", 8, 80877103) -- PostgreSQL answers it before any login

local function now()
  local time = core.now()
  return time.sec + time.usec / 1e6
end

-- The address and port of each server of a backend that is up, and gets clients.
local function up(backend)
  local found = {}
  for _, server in pairs(core.backends[backend].servers) do
    if server:get_stats().status:match("^UP") and server:get_weight() ~= 0 then
      found[#found + 1] = { server:get_addr():match("^(.*):(%d+)$") }
    end
  end
  return found
end

local function reaches(host, port, seconds, question)
  local socket = core.tcp()
  socket:settimeout(seconds)
  local reached = socket:connect(host, tonumber(port))
  if reached and question then reached = socket:send(question) and socket:receive(1) end
  socket:close()
  return reached
end

-- Whether route.lua has found the primary out of reach, which is no matter of timing.
local function has_no_route()
  for _, server in pairs(core.backends.primary.servers) do
    if server:get_weight() == 0 then return true end
  end
  return false
end

-- When fewer load balancers are heard, the network may be cut, which HAProxy's checks of the primary
-- take seconds to tell. So it is tried at once; only a few times, since it logs each attempt.
local heard_before, doubts = 0, 0

-- Why to leave the address, if at all; and the seconds until the next look.
local function reason()
  local heard_now = core.backends.balancers:get_stats().act
  if heard_now < heard_before then doubts = 3 end
  heard_before = heard_now
  if doubts == 0 and all_is_well then return nil, until_next_look() / 1000 end -- see checks.lua
  local is_handover = writers_wait and writers_wait() -- see leader.lua
  if doubts == 0 and (is_handover or core.backends.primary:get_stats().act > 0) then return nil, 0.1 end
  local tried = {}
  for _, primary in ipairs(up("primary")) do
    tried[primary[1]] = true
    if reaches(primary[1], primary[2], 0.25) then
      doubts = math.max(doubts - 1, 0)
      return nil, 0.2
    end
  end
  local heard = up("balancers")
  if #heard == 0 then return "alone", 0.1 end
  for _, other in ipairs(heard) do
    -- An open port proves nothing: the kernel of a frozen host accepts connections too.
    if reaches(other[1], PORT, 0.5, SSL_REQUEST) then
      -- A new primary may have come meanwhile. Else all would give way to each other.
      for _, primary in ipairs(up("primary")) do
        if not tried[primary[1]] then return nil, 0.05 end
      end
      return has_no_route() and "route" or "other", 1
    end
  end
  return nil, 0.2
end

local function holds()
  local file = io.open("/proc/self/net/fib_trie")
  if not file then return true end
  local routes = file:read("a")
  file:close()
  return routes:find(" " .. VIRTUAL:gsub("%.", "%%.") .. "\n%s+/32 host LOCAL") ~= nil
end

local function tell(verdict)
  local new = VERDICT .. "." .. core.get_info().Pid
  local file = io.open(new, "w")
  if not file then return false end
  file:write(verdict, "\n")
  return file:close() and os.rename(new, VERDICT)
end

core.register_task(function()
  local told, since
  while true do
    local why, pause = reason()
    -- After a reload, only the new worker checks the servers.
    if (why or told ~= 0) and tostring(core.get_info().Stopping) == "1" then return end
    since = why and (since or now())
    local leaves = why and (told == 1 or now() - since >= PATIENCE[why] or not holds())
    local verdict = leaves and 1 or 0
    if verdict ~= told and tell(verdict) then
      if leaves then
        core.Warning("leaving the virtual address to others: " .. (why == "alone" and ALONE or OTHER))
      end
      told = verdict
    end
    core.msleep(math.floor(pause * 1000))
  end
end)
