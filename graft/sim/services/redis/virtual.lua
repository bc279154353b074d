-- The body of a function of `real`, which is the server's `redis` object, and of the virtual time `now_ms`. It returns a
-- replacement for that object, whose commands use virtual time and return members in sorted order.
-- `virtual.py` explains the design, and defines OFFSET_MS, DEADLINES and REFUSALS. It joins the lines of this file, so
-- a comment must have a line to itself.

local function decimal(number) return string.format('%.17g', number) end

local function run(args) return real.pcall(unpack(args)) end

local function is_error(reply) return type(reply) == 'table' and reply.err ~= nil end

local function refuse(what)
  run({'PUBLISH', REFUSALS, what})
  return {err = 'ERR graft sim does not support ' .. what}
end

-- Each handler takes a command, whose name is in upper case, and returns its reply.
local handlers = {}

-- Expiry times

local UNITS = {
  EX = {ms = 1000}, PX = {ms = 1}, EXAT = {ms = 1000, is_absolute = true}, PXAT = {ms = 1, is_absolute = true},
}

-- Return the time at which the server must expire a key. For a value that the server will reject, return that value.
local function expiry(value, unit, must_be_positive)
  if not string.match(value or '', '^-?%d+$') or (must_be_positive and tonumber(value) <= 0) then return value end
  local deadline_ms = tonumber(value) * unit.ms + (unit.is_absolute and 0 or now_ms)
  if deadline_ms <= now_ms then return '1' end
  run({'PUBLISH', DEADLINES, decimal(deadline_ms)})
  return decimal(deadline_ms + OFFSET_MS)
end

for name, first_option in pairs({SET = 4, GETEX = 3}) do
  handlers[name] = function(args)
    for index = first_option, #args - 1 do
      local unit = UNITS[string.upper(args[index])]
      if unit then
        args[index] = 'PXAT'
        args[index + 1] = expiry(args[index + 1], unit, true)
      end
    end
    return run(args)
  end
end

for name, unit in pairs({SETEX = UNITS.EX, PSETEX = UNITS.PX}) do
  handlers[name] = function(args)
    if #args ~= 4 then return run(args) end
    return run({'SET', args[2], args[4], 'PXAT', expiry(args[3], unit, true)})
  end
end

for name, unit in pairs({EXPIRE = UNITS.EX, PEXPIRE = UNITS.PX, EXPIREAT = UNITS.EXAT, PEXPIREAT = UNITS.PXAT}) do
  handlers[name] = function(args)
    args[1] = 'PEXPIREAT'
    args[3] = expiry(args[3], unit, false)
    return run(args)
  end
end

for name, unit in pairs({TTL = UNITS.EX, PTTL = UNITS.PX, EXPIRETIME = UNITS.EXAT, PEXPIRETIME = UNITS.PXAT}) do
  handlers[name] = function(args)
    args[1] = 'PEXPIRETIME'
    local reply = run(args)
    if is_error(reply) or reply < 0 then return reply end
    return math.floor((reply - OFFSET_MS - (unit.is_absolute and 0 or now_ms)) / unit.ms + 0.5)
  end
end

function handlers.RESTORE(args)
  local unit = UNITS.PX
  for index = 5, #args do
    if string.upper(args[index]) == 'ABSTTL' then unit = UNITS.PXAT end
  end
  args[3] = expiry(args[3], unit, true)
  table.insert(args, 'ABSTTL')
  return run(args)
end

for _, name in ipairs({'HEXPIRE', 'HPEXPIRE', 'HEXPIREAT', 'HPEXPIREAT', 'HGETEX', 'HSETEX', 'MSETEX', 'INCREX'}) do
  handlers[name] = function() return refuse(name) end
end

-- Other uses of the clock

function handlers.TIME() return {decimal(math.floor(now_ms / 1000)), decimal(now_ms % 1000 * 1000)} end

local XADD_OPTIONS = {
  NOMKSTREAM = 1, KEEPREF = 1, DELREF = 1, ACKED = 1, MAXLEN = 2, MINID = 2, LIMIT = 2, IDMPAUTO = 2, IDMP = 3,
}

function handlers.XADD(args)
  local index = 3
  while XADD_OPTIONS[string.upper(args[index] or '')] do
    local has_operator = args[index + 1] == '~' or args[index + 1] == '='
    index = index + XADD_OPTIONS[string.upper(args[index])] + (has_operator and 1 or 0)
  end
  if args[index] == '*' then
    local id_ms = now_ms
    local info = run({'XINFO', 'STREAM', args[2]})
    local last_id = info.map and info.map['last-generated-id']
    for position, field in ipairs(info) do
      if field == 'last-generated-id' then last_id = info[position + 1] end
    end
    if last_id then id_ms = math.max(id_ms, tonumber(string.match(last_id, '%d+'))) end
    args[index] = decimal(id_ms) .. '-*'
  end
  return run(args)
end

-- The server measures idle times on the real clock.
for _, name in ipairs({'XCLAIM', 'XAUTOCLAIM', 'XPENDING'}) do
  handlers[name] = function(args)
    local has_idle_time = name ~= 'XPENDING' or string.upper(args[4] or '') == 'IDLE'
    if has_idle_time and (tonumber(args[5]) or 0) > 0 then return refuse(name .. ' with a minimum idle time') end
    return run(args)
  end
end

-- The order of a hash table, which differs between server processes

local function sorted(reply)
  table.sort(reply)
  return reply
end

for _, name in ipairs({'KEYS', 'SMEMBERS', 'SUNION', 'SINTER', 'SDIFF'}) do
  handlers[name] = function(args) return sorted(run(args)) end
end

-- COUNT is only a hint, so the first page may hold everything.
for name, cursor in pairs({SCAN = 2, SSCAN = 3}) do
  handlers[name] = function(args)
    if #args < cursor then return run(args) end
    table.insert(args, 'COUNT')
    table.insert(args, '1000000000')
    local reply = run(args)
    if is_error(reply) then return reply end
    return {reply[1], sorted(reply[2])}
  end
end

function handlers.SPOP(args)
  if #args < 2 or #args > 3 or not string.match(args[3] or '1', '^%d+$') then return run(args) end
  local members = sorted(run({'SSCAN', args[2], '0', 'COUNT', '1000000000'})[2] or {})
  if #members == 0 then return run(args) end
  local popped = {}
  for index = 1, math.min(#members, tonumber(args[3] or 1)) do
    run({'SREM', args[2], members[index]})
    popped[index] = members[index]
  end
  return args[3] and popped or popped[1]
end

-- The replacement of the `redis` object

local function protected_call(...)
  local args = {...}
  local handler = type(args[1]) == 'string' and handlers[string.upper(args[1])]
  if not handler then return run(args) end
  for index, argument in ipairs(args) do
    if type(argument) == 'number' then args[index] = decimal(argument) end
  end
  args[1] = string.upper(args[1])
  return handler(args)
end

local function call(...)
  local reply = protected_call(...)
  if is_error(reply) then error(reply) end
  return reply
end

return setmetatable({call = call, pcall = protected_call, handlers = handlers}, {__index = real})
