-- Responds with the values of one expression of language.txt.
local function show(ok, ...)
  if not ok then return "error" end
  local values = {...}
  for i = 1, select("#", ...) do values[i] = tostring(values[i]) end
  return table.concat(values, " | ")
end

function envoy_on_request(handle)
  handle:respond({[":status"] = "200"}, show(pcall(function() return EXPRESSION end)))
end
