-- `credit` with an Idempotency-Key, for wrk.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local customers, round = tonumber(os.getenv("BENCH_CUSTOMERS")), os.getenv("BENCH_ROUND")
local sent = 0

function request()
   sent = sent + 1
   local id = string.format("%s-%d", round, sent)
   local headers = {["Content-Type"] = "application/json", ["Idempotency-Key"] = '"' .. id .. '"'}
   local body = '{"customer":"c%d","top_up":{"cents":1,"reference":"%s"}}'
   return wrk.format("POST", "/commands/credit", headers, string.format(body, sent % customers, id))
end

function is_right(status, body)
   return status == 200
end
