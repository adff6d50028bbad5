-- The commands of credits.lua, at BENCH_RATE a second.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "credits.lua")

local ffi = require("ffi")
ffi.cdef("int gettimeofday(long *time, void *zone);")

local time, interval_ms, due_ms = ffi.new("long[2]"), 1000 / tonumber(os.getenv("BENCH_RATE")), nil

function delay()
   ffi.C.gettimeofday(time, nil)
   local now_ms = tonumber(time[0]) * 1000 + tonumber(time[1]) / 1000
   due_ms = (due_ms or now_ms) + interval_ms
   return math.max(0, due_ms - now_ms)
end
