-- The requests of the file BENCH_CALLS, one path and body a line, each with a new Idempotency-Key, for wrk.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local calls, round, sent = {}, os.getenv("BENCH_ROUND"), 0
local rollbacks_due = 0
for line in io.lines(os.getenv("BENCH_CALLS")) do
   calls[#calls + 1] = line
end

function request()
   sent = sent + 1
   local path, body = calls[sent % #calls + 1]:match("(%S+) (.*)")
   if body:find('"item":0,', 1, true) then
      rollbacks_due = rollbacks_due + 1
   end
   local key = string.format('"%s-%d"', round, sent)
   return wrk.format("POST", path, {["Content-Type"] = "application/json", ["Idempotency-Key"] = key}, body)
end

function is_right(status, body)
   if status == 404 and rollbacks_due > 0 then
      rollbacks_due = rollbacks_due - 1
      return true
   end
   return status == 200
end
