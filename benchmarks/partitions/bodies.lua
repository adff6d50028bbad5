-- POSTs the lines of the file BENCH_BODIES in turn, each with an Idempotency-Key, for wrk. SERIAL in a line becomes twelve
-- digits that no other request has. A right response contains BENCH_EXPECTED.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local path, content, expected = os.getenv("BENCH_PATH"), os.getenv("BENCH_CONTENT"), os.getenv("BENCH_EXPECTED")
local round, bodies, sent = tonumber(os.getenv("BENCH_ROUND")), {}, 0
for line in io.lines(os.getenv("BENCH_BODIES")) do
   table.insert(bodies, line)
end

function request()
   sent = sent + 1
   local serial = string.format("%04d%08d", round, sent)
   local body = bodies[(round * 97 + sent) % #bodies + 1]:gsub("SERIAL", serial)
   return wrk.format("POST", path, {["Content-Type"] = content, ["Idempotency-Key"] = '"' .. serial .. '"'}, body)
end

function is_right(status, body)
   return status == 200 and body:find(expected, 1, true)
end
