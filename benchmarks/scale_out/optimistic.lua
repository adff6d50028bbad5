-- Each request of a file, one path and body a line, with an Idempotency-Key, for wrk. It prints "clock" after the
-- lead-in and after the last answer, and then ends. Any refusal for overload ends it too.

local calls, lead_in, round = {}, nil, nil
-- wrk calls `request` once to check the script, and doesn't send the result.
local sent, answered, rollbacks_due = -1, 0, 0
local post = 'POST %s HTTP/1.1\r\nHost: localhost\r\nIdempotency-Key: "%s-%d"\r\n'
   .. "Content-Type: application/json\r\nContent-Length: %d\r\n\r\n%s"

function init(arguments)
   lead_in, round = tonumber(arguments[2]), arguments[3]
   for line in io.lines(arguments[1]) do
      local path, body = line:match("(%S+) (.*)")
      calls[#calls + 1] = string.format(post, path, round, #calls, #body, body)
      -- One new-order in a hundred names no item, and is rolled back.
      if body:find('"item":0,', 1, true) then
         rollbacks_due = rollbacks_due + 1
      end
   end
end

function request()
   sent = sent + 1
   return calls[math.max(sent, 1)] or ""
end

function response(status, _, body)
   if status == 404 and rollbacks_due > 0 then
      rollbacks_due = rollbacks_due - 1
   elseif status ~= 200 then
      print(status, body)
      os.exit(1)
   end
   answered = answered + 1
   if answered == lead_in or answered == #calls then
      print("clock")
      io.flush()
   end
   if answered == #calls then
      os.exit(0)
   end
end
