-- Additions to 1,000 counters, each with an Idempotency-Key, for wrk.
-- With BENCH_RESTATE the counter is in the path, as the key of a virtual object.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local round, is_restate = os.getenv("BENCH_ROUND"), os.getenv("BENCH_RESTATE")
local headers = {["Content-Type"] = "application/json"}
headers["Authorization"] = os.getenv("BENCH_AUTHORIZATION")
local sent = 0

function request()
   sent = sent + 1
   headers["Idempotency-Key"] = string.format('"%s-%d"', round, sent)
   if is_restate then
      return wrk.format("POST", string.format("/Counter/c%d/add", sent % 1000), headers, "1")
   end
   return wrk.format("POST", "/commands/Add", headers, string.format('{"counter":"c%d","amount":1}', sent % 1000))
end

function is_right(status, body)
   return status == 200
end
