-- Exactly `count` calls of benchmarks/scale_out/players.py, for wrk. Each command has an Idempotency-Key. A call that is refused
-- for overload is replaced. The last answer ends wrk, which prints the number of refusals.

local call, count, lead_in, players, round, headers, is_query
-- wrk calls `request` once to check the script, and doesn't send the result.
local sent, answered, refused = -1, 0, 0
-- wrk doesn't pair a response with its request, so the numbers of the players in both must have the same sum.
local checksum = 0
local post = "POST /%s HTTP/1.1\r\n%sContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s"

function init(arguments)
   call, count, lead_in = arguments[1], tonumber(arguments[2]), tonumber(arguments[3])
   players, round = tonumber(arguments[4]), tonumber(arguments[5])
   is_query = call:find("^query")
   headers = "Host: localhost\r\n"
   if wrk.headers["Authorization"] then
      headers = headers .. "Authorization: " .. wrk.headers["Authorization"] .. "\r\n"
   end
   math.randomseed(round)
end

function request()
   if sent == lead_in + count + refused then
      -- OpenSSL can't write nothing, and a server ignores an empty line before a request.
      return wrk.scheme == "https" and "\r\n" or ""
   end
   sent = sent + 1
   local player = call == "register" and sent or math.random(players)
   if is_query and sent > 0 then
      checksum = checksum + player
   end
   local shape = call == "two_rows" and '{"name":"p%d","rival":"p%d"}' or '{"name":"p%d"}'
   local body = string.format(shape, player, math.random(players))
   if is_query then
      return string.format(post, "queries/query", headers, #body, body)
   end
   local key = string.format('Idempotency-Key: "%d-%d"\r\n', round, sent)
   return string.format(post, "commands/" .. call, headers .. key, #body, body)
end

local function fail(...)
   print(...)
   os.exit(1)
end

function response(status, _, body)
   if (status == 429 or status == 503) and call ~= "register" then
      refused = refused + 1
      return
   elseif status ~= 200 then
      fail(status, body)
   elseif is_query then
      checksum = checksum - (body:match('"name":"p(%d+)","score":') or fail(status, body))
   end
   answered = answered + 1
   if answered == lead_in then
      print("warm")
      io.flush()
   elseif answered == lead_in + count then
      if checksum < 0 or checksum > refused * players then
         fail("The answers were about other players than the queries.")
      end
      print("refused " .. refused)
      os.exit(0)
   end
end
