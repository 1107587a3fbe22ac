-- Managed by pgstead: what is changed here is put back.
-- The command "drain-readers SECONDS WORD,WORD" gives the standby with such a name or address the
-- weight 0 for so long: new readers go elsewhere, and present ones stay. pgstead repeats it while it
-- works on that standby. A reload keeps the weight but not the time, so the drain ends there too.

local CHECKED = "read_only_checks" -- the backend whose checks find the standbys
local FALLBACK = false -- whether readers may go to the primary

local ends = {} -- by name or address

local function is_drained(name, server)
  local address, now = server:get_addr():match("^(.*):%d+$") or "", core.now().sec
  return now < (ends[name] or 0) or now < (ends[address] or 0)
end

local function status(server)
  return server:get_stats().status
end

-- The last standby keeps its readers: they would only be refused sooner.
local function has_alternative()
  for name, server in pairs(core.backends.read_only.servers) do
    if not is_drained(name, server) and status(server):match("^UP") then return true end
  end
  return FALLBACK
end

local function apply()
  for name, server in pairs(core.backends.read_only.servers) do
    if is_drained(name, server) and has_alternative() then
      server:set_weight("0")
    elseif server:get_weight() == 0 then
      -- It may have stopped or been promoted too recently for its checks, so it must pass the next.
      local checked = core.backends[CHECKED].servers[name]
      if not status(checked):match("^DOWN") then checked:check_force_nolb() end
      server:set_weight("1")
    end
  end
end

local USAGE = "drain-readers <seconds> <names>         : send no new readers to a standby meanwhile"

core.register_cli({ "drain-readers" }, USAGE, function(applet, _, seconds, names)
  if not (tonumber(seconds) and names) then return applet:send(USAGE .. "\n") end
  for name in names:gmatch("[^,]+") do ends[name] = core.now().sec + tonumber(seconds) end
  apply()
end)

core.register_task(function()
  while true do
    apply()
    rest(500)
  end
end)
