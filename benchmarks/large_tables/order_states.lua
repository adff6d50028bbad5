-- `change_state` of a random one among BENCH_ROWS orders, for wrk.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local rows = tonumber(os.getenv("BENCH_ROWS"))
math.randomseed(tonumber(os.getenv("BENCH_ROUND")))

function request()
   local body = string.format('{"key":%d}', math.random(rows) - 1)
   return wrk.format("POST", "/commands/change_state", {["Content-Type"] = "application/json"}, body)
end

function is_right(status, body)
   return status == 200
end
