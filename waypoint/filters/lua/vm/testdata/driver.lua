-- Runs a generated program and returns everything that it reported, as one
-- line. LuaJIT and this interpreter both run this file.

local function describe(v, depth)
  if type(v) == "string" then
    -- The wording of argument errors is not compared.
    if v:find("bad argument", 1, true) or v:find("on bad self", 1, true) then return "bad argument" end
    return (("%q"):format(v):gsub("\n", "n"))
  elseif type(v) == "table" and depth < 3 then
    local parts = {}
    for key, value in next, v do
      parts[#parts + 1] = describe(key, 3) .. "=" .. describe(value, depth + 1)
    end
    table.sort(parts)
    return "{" .. table.concat(parts, ",") .. "}"
  elseif type(v) == "number" then
    return ("%s/%.17g"):format(v, v)
  end
  return (v == nil or type(v) == "boolean") and tostring(v) or type(v)
end

return function(source)
  local lines, fuel = {}, 400
  local env = setmetatable({}, {__index = _G})
  function env.out(...)
    local values = {...}
    for i = 1, select("#", ...) do values[i] = describe(values[i], 0) end
    lines[#lines + 1] = table.concat(values, " ")
    return ...
  end
  -- Every loop and function calls tick, so that every program terminates.
  function env.tick()
    fuel = fuel - 1
    if fuel < 0 then error("out of fuel", 0) end
  end
  local program, message = loadstring(source, "=p")
  if not program then return "syntax error: " .. message end
  env.out(pcall(setfenv(program, env), 1, "two", nil))
  return table.concat(lines, " ; ")
end
