-- `rent` for a random customer, with an Idempotency-Key, for wrk.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local customers, round = tonumber(os.getenv("BENCH_CUSTOMERS")), os.getenv("BENCH_ROUND")
local sent = 0

function request()
   sent = sent + 1
   local headers = {["Content-Type"] = "application/json", ["Idempotency-Key"] = string.format('"%s-%d"', round, sent)}
   return wrk.format("POST", "/commands/rent", headers, string.format('{"customer":%d}', math.random(customers)))
end

function is_right(status, body)
   return status == 200
end
