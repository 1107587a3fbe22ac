-- Managed by pgstead: what is changed here is put back.
-- Each member has two checks, as the leader and as a standby, and each costs its Patroni a connection
-- and a query. While a member passes one of them, the other one can only fail, and is suspended.
-- At the first doubt about the leader, all checks run again, well before a standby is promoted.

local LOOK = 150 -- milliseconds between two looks at the leader
local EARLY = 20 -- milliseconds; a look that is due so soon is left out
local CALM = 5 -- seconds without a doubt before checks are suspended

local suspended = { primary_checks = {}, read_only_checks = {} } -- by the server's name
local doubted_at

-- Whether every member has a suspended check. Other scripts have little to look for then.
all_is_well = false

-- Milliseconds. Scripts that sleep so long wake HAProxy's threads once for all of them.
function until_next_look()
  local time = core.now()
  return LOOK - (time.sec * 1000 + time.usec // 1000 + EARLY) % LOOK + EARLY
end

-- A pause that lasts up to a second while all is well: statistics are costly to read.
function rest(milliseconds)
  if not all_is_well then return core.msleep(milliseconds) end
  for _ = 1, 1000 // LOOK do
    core.msleep(until_next_look())
    if not all_is_well then return end
  end
end

local function resume(backend, name)
  core.backends[backend].servers[name]:check_enable()
  suspended[backend][name] = nil
end

-- Also for scripts that learn of a change sooner than the checks do.
function doubt_leader()
  doubted_at, all_is_well = core.now().sec, false
  for backend, servers in pairs(suspended) do
    for name in pairs(servers) do resume(backend, name) end
  end
end

-- A result begins with "* " while the next check runs (management guide, 9.1, "check_status").
local function passes(stats)
  return stats and stats.status == "UP" and (stats.check_status or ""):match("L7OK$")
end

local function is_denied(stats)
  return stats.status == "DOWN" and stats.check_status == "L7STS"
end

local function running_checks(backend)
  local checks = {}
  for name, server in pairs(core.backends[backend].servers) do
    if not suspended[backend][name] then checks[name] = server:get_stats() end
  end
  return checks
end

local was_waiting, failures_before = false, 0

-- Whether a leader passes its checks without delay, and no client has failed to connect to it.
local function is_leader_well(checks)
  local leader
  for _, stats in pairs(checks) do
    if passes(stats) then leader = stats end
  end
  local clients = core.backends.primary:get_stats()
  local failures = clients.wretr + clients.wredis + clients.econ
  local is_waiting = leader and leader.check_status ~= "L7OK"
  local is_well = leader and not (is_waiting and was_waiting) and failures == failures_before
  was_waiting, failures_before = is_waiting, failures
  return is_well and clients.act > 0
end

local function suspend_needless(backend, checks, opposite_checks)
  for name, server in pairs(core.backends[backend].servers) do
    if suspended[backend][name] then
      if not passes(opposite_checks[name]) then resume(backend, name) end
    elseif passes(opposite_checks[name]) and is_denied(checks[name]) then
      server:check_disable()
      suspended[backend][name] = true
    end
  end
end

local function has_each_a_suspended_check()
  for name in pairs(core.backends.primary_checks.servers) do
    if not (suspended.primary_checks[name] or suspended.read_only_checks[name]) then return false end
  end
  return true
end

local function look(also_at_standbys)
  local as_leader = running_checks("primary_checks")
  if not is_leader_well(as_leader) then doubt_leader() end
  if not also_at_standbys or core.now().sec - doubted_at < CALM then return end
  local as_standby = running_checks("read_only_checks")
  suspend_needless("primary_checks", as_leader, as_standby)
  suspend_needless("read_only_checks", as_standby, as_leader)
  all_is_well = has_each_a_suspended_check()
end

core.register_task(function()
  doubt_leader()
  for count = 1, math.maxinteger do
    -- An error would end this task, and leave the checks suspended for ever.
    if not pcall(look, count % 3 == 0) then doubt_leader() end
    core.msleep(until_next_look())
  end
end)
