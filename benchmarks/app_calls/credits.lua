-- `move` and `hold` in turn, each with an Idempotency-Key, for wrk. With BENCH_HOT one customer pays for all.
-- With BENCH_LOGIN they go to the routes behind a login.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local customers, round, is_hot = tonumber(os.getenv("BENCH_CUSTOMERS")), os.getenv("BENCH_ROUND"), os.getenv("BENCH_HOT")
local sent = 0
authorization = os.getenv("BENCH_LOGIN") and "Bearer benchmark"
prefix = authorization and "/private" or ""
math.randomseed(tonumber(round))

function request()
   sent = sent + 1
   local id = string.format("%s-%d", round, sent)
   local headers = {["Content-Type"] = "application/json", ["Idempotency-Key"] = '"' .. id .. '"'}
   headers.Authorization = authorization
   local payer = is_hot and 0 or math.random(customers) - 1
   if sent % 2 == 0 then
      local body = '{"source":"c%d","target":"c%d","amount":"1.50"}'
      return wrk.format("POST", prefix .. "/commands/move", headers, string.format(body, payer, math.random(customers) - 1))
   end
   local body = '{"customer":"c%d","day":"2027-04-01","slot":"%s","price":"2.00"}'
   return wrk.format("POST", prefix .. "/commands/hold", headers, string.format(body, payer, id))
end

function is_right(status, body)
   return status == 200
end
