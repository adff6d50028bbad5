-- Single values for etcd, each with a key of its own.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local encoded = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWYwMTIzNDU2Nzg5YWJjZGVm"
local headers = {["Content-Type"] = "application/json"}
local sent = 0

function request()
   sent = sent + 1
   return wrk.format("POST", "/v3/kv/put", headers, string.format('{"key":"%012d","value":"%s"}', sent, encoded))
end

function is_right(status, body)
   return status == 200
end
