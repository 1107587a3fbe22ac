-- Managed by pgstead: what is changed here is put back.
-- If HAProxy 3.0 shuts down a session that is still connecting to its server, it never closes the
-- client's side. So such sessions are left to try another server, and only the others are ended.

local SOCKET = [==[@{path:/run/haproxy/admin.sock}]==]
local ESTABLISHED = 8 -- in "show sess"; the states before it are those of connecting
local BATCH = 200 -- commands in one line
local PATIENCE = 4 -- unanswered questions, after which all sessions are ended

local function ask(command)
  local socket = core.tcp()
  socket:settimeout(1)
  local answer = socket:connect(SOCKET) and socket:send(command .. "\n") and socket:receive("*a")
  socket:close()
  return answer or ""
end

-- For a server that gets no new clients. It gives up once that has changed.
function end_sessions(backend, name)
  local server, place = core.backends[backend].servers[name], " be=" .. backend .. " srv=" .. name .. " "
  local silences = 0
  while server:get_stats().scur > 0 do
    local sessions = ask("show sess")
    if sessions == "" then silences = silences + 1 end
    local commands, is_connecting = {}, sessions == "" and silences < PATIENCE
    for line in sessions:gmatch("[^\n]+") do
      local state = line:find(place, 1, true) and tonumber(line:match(" scb=%[(%d+)"))
      is_connecting = is_connecting or state and state < ESTABLISHED
      if state == ESTABLISHED then commands[#commands + 1] = "shutdown session " .. line:match("^%w+") end
    end
    if not is_connecting then return server:shut_sess() end
    for first = 1, #commands, BATCH do
      ask(table.concat(commands, ";", first, math.min(first + BATCH - 1, #commands)))
    end
    core.msleep(100)
    if server:get_stats().status:match("^UP") then return end
  end
end

if core.event_sub then -- from HAProxy 2.8 on, in place of `on-marked-down`
  core.event_sub({ "SERVER_DOWN" }, function(_, server)
    core.register_task(end_sessions, server.proxy_name, server.name)
  end)
end
