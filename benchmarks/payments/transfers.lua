-- Single transfers for wrk, each with an id, accounts and an amount of its own.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local accounts = tonumber(os.getenv("BENCH_ACCOUNTS"))
local round = os.getenv("BENCH_ROUND")
local headers = {["Content-Type"] = "application/json"}
local form = '[{"id":"%s%012d","debit_account_id":"%d","credit_account_id":"%d","amount":"%d","ledger":1,"code":1}]'
local sent = 0

function init(args)
   math.randomseed(tonumber(round))
end

function request()
   sent = sent + 1
   local debit = math.random(0, accounts - 1)
   local credit = (debit + math.random(1, accounts - 1)) % accounts
   local body = string.format(form, round, sent, debit + 1, credit + 1, math.random(1, 1000))
   return wrk.format("POST", "/ledger/transfers", headers, body)
end

function is_right(status, body)
   return status == 200 and body:find('"created"', 1, true)
end
