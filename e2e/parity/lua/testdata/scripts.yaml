# Scripts for Envoy's Lua filter, written for this test after patterns in public repositories,
# guides and questions. A request has the form "header=value … METHOD /path body", and the backend
# echoes it. The "service" cluster responds to /allow with 200, /deny with 403 and a reason, /json
# with a document and /echo with the request. It never responds to /slow. The "closed" cluster does
# not respond.

# --- headers
- name: a header for the backend
  script: |
    function envoy_on_request(handle)
      handle:headers():add("x-added-by", "lua")
    end
- name: replace and remove
  script: |
    function envoy_on_request(handle)
      local headers = handle:headers()
      headers:replace("x-tenant", "internal")
      headers:remove("x-secret")
    end
  requests: [x-tenant=a x-tenant=b x-secret=1 GET /, GET /]
- name: security headers on answers
  script: |
    function envoy_on_response(handle)
      local headers = handle:headers()
      headers:add("strict-transport-security", "max-age=31536000")
      headers:add("x-frame-options", "DENY")
      headers:remove("x-powered-by")
    end
- name: one header from another
  script: |
    function envoy_on_request(handle)
      local host = handle:headers():get(":authority")
      local tenant = host:match("^([^.]+)%.") or "none"
      handle:headers():add("x-tenant", tenant)
    end
- name: all headers by pairs
  script: |
    function envoy_on_request(handle)
      local names = {}
      for name, value in pairs(handle:headers()) do
        if name:sub(1, 2) == "x-" and name ~= "x-request-id" and name ~= "x-forwarded-proto" then table.insert(names, name .. "=" .. value) end
      end
      table.sort(names)
      handle:headers():add("got", table.concat(names, ";"))
    end
  requests: [x-b=2 x-a=1 x-a=3 GET /]
- name: headers that come twice
  script: |
    function envoy_on_request(handle)
      local h = handle:headers()
      h:add("got", tostring(h:getNumValues("x-a")) .. tostring(h:getAtIndex("x-a", 0)) .. tostring(h:getAtIndex("x-a", 1)) .. tostring(h:getAtIndex("x-a", 2)))
    end
  requests: [x-a=1 x-a=2 GET /, GET /]
- name: the request in the answer
  script: |
    function envoy_on_request(handle)
      handle:streamInfo():dynamicMetadata():set("envoy.filters.http.lua", "path", handle:headers():get(":path"))
    end
    function envoy_on_response(handle)
      local meta = handle:streamInfo():dynamicMetadata():get("envoy.filters.http.lua")
      handle:headers():add("x-path", meta and meta["path"] or "none")
    end
- name: a path without its prefix
  script: |
    function envoy_on_request(handle)
      local path = handle:headers():get(":path")
      handle:headers():replace(":path", (path:gsub("^/api/v%d+", "")))
      handle:headers():replace("x-original-path", path)
    end
  requests: ["GET /api/v2/carts?id=1", GET /other]
- name: a cookie that is read
  script: |
    function envoy_on_request(handle)
      local cookie = handle:headers():get("cookie")
      if cookie == nil then return end
      local session = cookie:match("session=([^;]+)")
      if session then handle:headers():add("x-session", session) end
    end
  requests: [cookie=a=b;session=xyz;c=d GET /, GET /]
- name: a cookie that is set
  script: |
    function envoy_on_response(handle)
      handle:headers():add("set-cookie", "a=1; Path=/; HttpOnly")
      handle:headers():add("set-cookie", "b=2")
    end
- name: a method override
  script: |
    function envoy_on_request(handle)
      local method = handle:headers():get("x-http-method-override")
      if method and handle:headers():get(":method") == "POST" then
        handle:headers():replace(":method", method:upper())
        handle:headers():remove("x-http-method-override")
      end
    end
  requests: [x-http-method-override=put POST / hello, x-http-method-override=put GET /]
- name: query parameters
  script: |
    function envoy_on_request(handle)
      local path, query = handle:headers():get(":path"):match("^([^?]*)%??(.*)$")
      local out = {}
      for key, value in query:gmatch("([^&=]+)=?([^&]*)") do
        if key ~= "token" then table.insert(out, key .. "=" .. value) end
      end
      if #out > 0 then path = path .. "?" .. table.concat(out, "&") end
      handle:headers():replace(":path", path)
    end
  requests: ["GET /a?x=1&token=secret&y=2", "GET /a?token=secret", GET /a]

# --- denials
- name: a missing key
  script: |
    function envoy_on_request(handle)
      if handle:headers():get("x-api-key") == nil then
        handle:respond({[":status"] = "401", ["content-type"] = "application/json", ["www-authenticate"] = "Key"}, '{"error":"no key"}')
      end
    end
  requests: [GET /, x-api-key=a GET /, POST / hello]
- name: a robot
  script: |
    local blocked = { "badbot", "scraper" }
    function envoy_on_request(handle)
      local agent = (handle:headers():get("x-agent") or ""):lower()
      for _, word in ipairs(blocked) do
        if string.find(agent, word, 1, true) then
          handle:logWarn("blocked " .. word)
          handle:respond({[":status"] = "403"}, "no robots")
          return
        end
      end
    end
  requests: [x-agent=BadBot/1.0 GET /, x-agent=curl GET /]
- name: an answer without a body
  script: |
    function envoy_on_request(handle)
      handle:respond({[":status"] = "204"}, nil)
    end
- name: methods that are allowed
  script: |
    local allowed = { GET = true, HEAD = true }
    function envoy_on_request(handle)
      local method = handle:headers():get(":method")
      if not allowed[method] then
        handle:respond({[":status"] = "405", ["allow"] = "GET, HEAD"}, method .. " is not allowed\n")
      end
    end
  requests: [DELETE /, GET /]
- name: a refusal passes the other half
  script: |
    function envoy_on_request(handle)
      handle:respond({[":status"] = "403"}, "no")
    end
    function envoy_on_response(handle)
      handle:headers():add("x-status", handle:headers():get(":status"))
    end

# --- redirects
- name: to another host
  script: |
    function envoy_on_request(handle)
      local headers = handle:headers()
      handle:respond({[":status"] = "301", ["location"] = "https://www.example.com" .. headers:get(":path")}, "")
    end
  requests: ["GET /a?b=c"]
- name: without a slash at the end
  script: |
    function envoy_on_request(handle)
      local path = handle:headers():get(":path")
      if #path > 1 and path:sub(-1) == "/" then
        handle:respond({[":status"] = "308", ["location"] = path:sub(1, -2)}, "")
      end
    end
  requests: [GET /a/, GET /a, GET /]
- name: location of an answer
  script: |
    function envoy_on_response(handle)
      local location = handle:headers():get("x-pod")
      if location then handle:headers():replace("x-pod", (location:gsub("1", "one"))) end
    end

# --- tokens
- name: the claims of a token
  script: |
    local alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
    local function decode(data)
      data = data:gsub("-", "+"):gsub("_", "/"):gsub("[^" .. alphabet .. "=]", "")
      return (data:gsub(".", function(x)
        if x == "=" then return "" end
        local r, f = "", alphabet:find(x, 1, true) - 1
        for i = 6, 1, -1 do r = r .. (f % 2 ^ i - f % 2 ^ (i - 1) > 0 and "1" or "0") end
        return r
      end):gsub("%d%d%d?%d?%d?%d?%d?%d?", function(x)
        if #x ~= 8 then return "" end
        local c = 0
        for i = 1, 8 do c = c + (x:sub(i, i) == "1" and 2 ^ (8 - i) or 0) end
        return string.char(c)
      end))
    end
    function envoy_on_request(handle)
      local token = (handle:headers():get("authorization") or ""):match("^Bearer%s+[^.]+%.([^.]+)%.")
      if token == nil then return end
      local subject = decode(token):match('"sub"%s*:%s*"([^"]+)"')
      handle:headers():add("x-subject", subject or "none")
    end
  requests: [authorization=Bearer+x.eyJzdWIiOiJqb2UiLCJyb2xlIjoiYWRtaW4ifQ.y GET /]
- name: base64
  script: |
    function envoy_on_request(handle)
      handle:headers():add("x-basic", "Basic " .. handle:base64Escape("joe:secret"))
    end
- name: bits
  script: |
    function envoy_on_request(handle)
      local hash = 5381
      for i = 1, 3 do hash = bit.band(bit.bxor(bit.lshift(hash, 5), string.byte("abc", i)), 0xffff) end
      handle:headers():add("x-hash", tostring(hash) .. bit.tohex(255, 4))
    end

# --- bodies
- name: how long it is
  script: |
    function envoy_on_request(handle)
      local body = handle:body()
      handle:headers():add("x-length", body and tostring(body:length()) or "none")
    end
  requests: [POST / hello, GET /]
- name: a word in it
  script: |
    function envoy_on_request(handle)
      local body = handle:body()
      if body == nil then return end
      local text = body:getBytes(0, body:length())
      if text:find("drop", 1, true) then
        handle:respond({[":status"] = "400"}, "not like this")
      end
    end
  requests: [POST / dropit, POST / hello]
- name: another body
  script: |
    function envoy_on_request(handle)
      local body = handle:body()
      if body then
        local size = body:setBytes("<" .. body:getBytes(0, body:length()) .. ">")
        handle:headers():replace("content-length", size)
      end
    end
  requests: [POST / hello]
- name: the answer's
  script: |
    function envoy_on_response(handle)
      local body = handle:body()
      local text = body:getBytes(0, body:length())
      local size = body:setBytes((text:gsub("POST", "post")))
      handle:headers():replace("content-length", size)
    end
  requests: [POST / hello]
- name: an error page
  script: |
    function envoy_on_response(handle)
      if handle:headers():get(":status") == "200" then
        handle:headers():replace(":status", "503")
        handle:headers():replace("content-type", "text/html")
        handle:body(true):setBytes("<h1>soon</h1>")
      end
    end
- name: piece by piece
  script: |
    function envoy_on_response(handle)
      local n = 0
      for chunk in handle:bodyChunks() do n = n + chunk:length() end
      handle:logWarn("the body has " .. (n > 0 and "some" or "no") .. " bytes")
    end
  requests: [POST / hello]

# --- calls
- name: another service decides
  script: |
    function envoy_on_request(handle)
      local headers, body = handle:httpCall("service",
        {[":method"] = "GET", [":path"] = handle:headers():get("x-ask") or "/allow", [":authority"] = "service"}, "", 5000)
      if headers[":status"] ~= "200" then
        handle:respond({[":status"] = headers[":status"], ["x-why"] = headers["x-why"]}, body)
      end
    end
  requests: [GET /, x-ask=/deny GET /]
- name: what it says becomes a header
  script: |
    function envoy_on_request(handle)
      local headers, body = handle:httpCall("service",
        {[":method"] = "POST", [":path"] = "/echo", [":authority"] = "service", ["x-sent"] = "yes"}, "hello", 5000)
      handle:headers():add("x-said", body)
    end
- name: a service that is not there
  script: |
    function envoy_on_request(handle)
      local headers, body = handle:httpCall("closed", {[":method"] = "GET", [":path"] = "/", [":authority"] = "closed"}, "", 1000)
      handle:headers():add("x-status", headers[":status"])
    end
- name: nobody waits
  script: |
    function envoy_on_request(handle)
      handle:httpCall("service", {[":method"] = "POST", [":path"] = "/log", [":authority"] = "service"}, "event", 5000, true)
      handle:headers():add("x-logged", "yes")
    end
- name: a document
  script: |
    function envoy_on_request(handle)
      local _, body = handle:httpCall("service", {[":method"] = "GET", [":path"] = "/json", [":authority"] = "service"}, "", 5000)
      local plan = body:match('"plan"%s*:%s*"(%w+)"')
      handle:headers():add("x-plan", plan)
    end

# --- request context
- name: who and how
  script: |
    function envoy_on_request(handle)
      local info = handle:streamInfo()
      handle:headers():add("x-info", info:protocol() .. " " .. tostring(info:routeName()) .. " " .. tostring(info:requestedServerName()))
    end
- name: a table of metadata
  script: |
    function envoy_on_request(handle)
      local meta = handle:streamInfo():dynamicMetadata()
      meta:set("custom", "list", {"a", "b"})
      meta:set("custom", "user", {name = "joe", age = 7, admin = true})
      local user = meta:get("custom")["user"]
      handle:headers():add("x-user", user.name .. user.age .. tostring(user.admin) .. #meta:get("custom")["list"])
    end
- name: the route's metadata
  script: |
    function envoy_on_request(handle)
      local plan = handle:metadata():get("plan")
      handle:headers():add("x-plan", tostring(plan))
      for key, value in pairs(handle:metadata()) do handle:headers():add("x-" .. key, tostring(value)) end
    end
- name: counting in a global
  script: |
    count = count or 0
    function envoy_on_request(handle)
      count = count + 1
      handle:headers():add("x-counted", count > 0 and "yes" or "no")
    end
- name: log lines
  script: |
    function envoy_on_request(handle)
      handle:logWarn(string.format("%s %05.1f %q", handle:headers():get(":method"), 3.14159, "a"))
      handle:logErr("an error")
      handle:logInfo("is not seen")
    end

# --- limits and errors
- name: a mistake lets the request pass
  script: |
    function envoy_on_request(handle)
      handle:headers():add("x-before", "1")
      local missing = nil
      missing.field = 1
      handle:headers():add("x-after", "1")
    end
- name: an error of the script's own
  script: |
    function envoy_on_request(handle)
      local ok, err = pcall(function() error("inner") end)
      handle:headers():add("x-ok", tostring(ok))
      error("outer")
    end
- name: a limit in a window
  script: |
    local window, seen = 0, 0
    function envoy_on_request(handle)
      local now = math.floor(os.time() / 3600)
      if now ~= window then window, seen = now, 0 end
      seen = seen + 1
      if seen > 1000 then handle:respond({[":status"] = "429"}, "slow down") end
    end
- name: a respond after the answer
  script: |
    function envoy_on_response(handle)
      handle:respond({[":status"] = "500"}, "too late")
    end

# --- real-world style
- name: capitals in an answer
  script: |
    function envoy_on_request(handle)
      handle:respond({[":status"] = 401, ["Content-Type"] = "application/json", ["WWW-Authenticate"] = "Bearer", ["Content-Length"] = "2"}, "{}")
    end
- name: capitals in a call
  script: |
    function envoy_on_request(handle)
      local _, body = handle:httpCall("service", {[":method"] = "POST", [":path"] = "/echo", [":authority"] = "a", ["X-Sent"] = 5, ["Content-Length"] = "2"}, "{}", 20000)
      handle:headers():add("X-Got", body)
    end
- name: a call that takes too long
  script: |
    function envoy_on_request(handle)
      local headers, body = handle:httpCall("service", {[":method"] = "GET", [":path"] = "/slow", [":authority"] = "a"}, nil, 100)
      handle:respond({[":status"] = headers[":status"]}, body)
    end
- name: a body where there was none
  script: |
    function envoy_on_request(handle)
      handle:headers():replace(":method", "POST")
      handle:body(true):setBytes("made")
    end
- name: a header that is not there is no value
  script: |
    function envoy_on_request(handle)
      local missing = handle:headers():get("x-missing")
      handle:headers():add("x-before", "1")
      handle:headers():add("x-copy", missing)
      handle:headers():add("x-after", "1")
    end
- name: the request's headers in the answer
  script: |
    function envoy_on_response(handle)
      handle:headers():add("x-origin", handle:requestHeaders():get("origin") .. handle:requestHeaders():get(":path"))
    end
  requests: [origin=a GET /b]
- name: metadata of the route and its host
  script: |
    function envoy_on_request(handle)
      handle:headers():add("x-got", handle:route():metadata():get("plan") .. " " .. handle:virtualHost():metadata():get("team"))
    end
- name: a password
  script: |
    function envoy_on_request(handle)
      handle:headers():add("x-got", handle:base64Decode(handle:headers():get("x-basic")) or "none")
    end
  requests: [x-basic=YTpi GET /, x-basic=YQ== GET /, x-basic=YQ GET /, x-basic=YQ= GET /, x-basic=Y+Q== GET /, x-basic=-_8= GET /]
- name: statistics of its own
  script: |
    function envoy_on_request(handle)
      local counter, gauge = handle:stats():counter("seen"), handle:stats():gauge("level")
      counter:inc()
      gauge:set(3)
      gauge:dec()
      handle:stats():histogram("size", "bytes"):recordValue(1)
      handle:headers():add("x-got", counter:value() .. " " .. gauge:value())
    end
- name: filter state
  script: |
    function envoy_on_request(handle)
      handle:streamInfo():filterState():set("tenant", "envoy.string", "blue")
      handle:headers():logDebug("any object logs")
    end
    function envoy_on_response(handle)
      handle:headers():add("x-got", handle:streamInfo():filterState():get("tenant") .. " " .. tostring((handle:connectionStreamInfo():dynamicMetadata():get("none"))))
    end
- name: a body for the log, piece by piece
  script: |
    function envoy_on_request(handle)
      local all = ""
      for chunk in handle:bodyChunks() do all = all .. chunk:getBytes(0, chunk:length()) end
      handle:httpCall("service", {[":method"] = "POST", [":path"] = "/echo", [":authority"] = "a"}, all, 20000, true)
      handle:streamInfo():dynamicMetadata():set("audit", "body", all)
    end
    function envoy_on_response(handle)
      handle:headers():add("x-got", handle:streamInfo():dynamicMetadata():get("audit").body)
    end
  requests: [POST / hello]
- name: trailers after the body
  script: |
    function envoy_on_request(handle)
      local body = handle:body()
      local n = body:length()
      if not handle:trailers() then handle:respond({[":status"] = "400"}, "no trailers behind " .. n) end
    end
  requests: [POST / hello]
- name: a changed body stays after a mistake
  script: |
    function envoy_on_request(handle)
      handle:body():setBytes("masked")
      error("afterwards")
    end
  requests: [POST / secret]
- name: a call with a response of 3 MiB
  script: |
    function envoy_on_request(handle)
      local sent = ("x"):rep(3 * 1024 * 1024)
      local headers, body = handle:httpCall("service", {[":method"] = "POST", [":path"] = "/echo", [":authority"] = "service"}, sent, 30000)
      handle:headers():add("x-got", headers[":status"] .. " " .. #body)
    end
- name: a handle is invalid after its call
  script: |
    local saved
    function envoy_on_request(handle) saved = handle end
    function envoy_on_response(handle)
      handle:headers():add("x-valid", tostring((pcall(saved.headers, saved))))
    end
- name: a call inside pcall
  script: |
    function envoy_on_request(handle)
      local ok, headers = pcall(handle.httpCall, handle, "service", {[":method"] = "GET", [":path"] = "/deny", [":authority"] = "service"}, "", 5000)
      handle:headers():add("x-got", tostring(ok) .. " " .. headers[":status"])
    end
- name: chunks through a helper function
  script: |
    local function size(handle)
      local n, nextChunk = 0, handle:bodyChunks()
      while true do
        local chunk = nextChunk()
        if not chunk then return n end
        n = n + chunk:length()
      end
    end
    function envoy_on_request(handle)
      local n = size(handle)
      handle:streamInfo():dynamicMetadata():set("audit", "size", n)
    end
    function envoy_on_response(handle)
      handle:headers():add("x-size", handle:streamInfo():dynamicMetadata():get("audit").size)
    end
  requests: [GET /, POST / hello]
