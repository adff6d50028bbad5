-- Additions to random customers, for wrk. With BENCH_IDS each has an Idempotency-Key.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local keys, round, has_ids = tonumber(os.getenv("BENCH_KEYS")), os.getenv("BENCH_ROUND"), os.getenv("BENCH_IDS")
local sent = 0
math.randomseed(tonumber(round))

function request()
   sent = sent + 1
   local headers = {["Content-Type"] = "application/json"}
   if has_ids then
      headers["Idempotency-Key"] = string.format('"%s-%d"', round, sent)
   end
   return wrk.format("POST", "/commands/Add", headers, string.format('{"customer":"customer-%09d"}', math.random(keys) - 1))
end

function is_right(status, body)
   return status == 200
end
