-- Reservations of one unit of one SKU for wrk; every answer must have the status BENCH_STATUS.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local expected = tonumber(os.getenv("BENCH_STATUS"))
local body = string.format('{"lines":[{"sku":"%s","quantity":1}],"ttl_s":600}', os.getenv("BENCH_SKU"))
local headers = {["Content-Type"] = "application/json"}

function init(args)
   sent = wrk.format("POST", "/reservations", headers, body)
end

function request()
   return sent
end

function is_right(status, body)
   return status == expected
end
