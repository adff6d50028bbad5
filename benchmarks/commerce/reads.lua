-- Reads for wrk of variants that are drawn at random.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local variants = tonumber(os.getenv("BENCH_VARIANTS"))

function init(args)
   math.randomseed(7)
end

function request()
   return wrk.format("GET", "/variants/sku-" .. math.random(1, variants))
end

function is_right(status, body)
   return status == 200
end
