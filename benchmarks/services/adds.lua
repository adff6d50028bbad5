-- Additions to 1,000 counters, for wrk.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local headers = {["Content-Type"] = "application/json"}
headers["Authorization"] = os.getenv("BENCH_AUTHORIZATION")
local sent = 0

function request()
   sent = sent + 1
   return wrk.format("POST", "/commands/Add", headers, string.format('{"counter":"c%d","amount":1}', sent % 1000))
end

function is_right(status, body)
   return status == 200
end
