-- Exactly `count` commands of benchmarks/players.py, each with an Idempotency-Key, for wrk. A command that is refused
-- for overload is replaced. The last answer ends wrk, which prints the number of refusals.

local command, count, players, round
-- wrk calls `request` once to check the script, and doesn't send the result.
local sent, answered, refused = -1, 0, 0
local head = "POST /commands/%s HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
   .. 'Idempotency-Key: "%d-%d"\r\nContent-Length: %d\r\n\r\n%s'

function init(arguments)
   command, count, players, round = arguments[1], tonumber(arguments[2]), tonumber(arguments[3]), tonumber(arguments[4])
   math.randomseed(round)
end

function request()
   if sent == count + refused then
      return ""
   end
   sent = sent + 1
   local shape = command == "two_rows" and '{"name":"p%d","rival":"p%d"}' or '{"name":"p%d"}'
   local body = string.format(shape, command == "register" and sent or math.random(players), math.random(players))
   return string.format(head, command, round, sent, #body, body)
end

function response(status, headers, body)
   if status == 200 then
      answered = answered + 1
   elseif (status == 429 or status == 503) and command ~= "register" then
      refused = refused + 1
   else
      print(status, body)
      os.exit(1)
   end
   if answered == count then
      print("refused " .. refused)
      os.exit(0)
   end
end
