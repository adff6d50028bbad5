-- Queries of one random customer, for wrk. With BENCH_WRITES every tenth request is a command of credits.lua.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "credits.lua")

local customers, has_writes = tonumber(os.getenv("BENCH_CUSTOMERS")), os.getenv("BENCH_WRITES")
local path = os.getenv("BENCH_PATH") or prefix .. "/queries/customer"
local headers = {Authorization = authorization}
local command, sent, unanswered_commands = request, 0, 0

function request()
   sent = sent + 1
   if has_writes and sent % 10 == 0 then
      unanswered_commands = unanswered_commands + 1
      return command()
   end
   return wrk.format("GET", path .. "?id=c" .. math.random(customers) - 1, headers)
end

function is_right(status, body)
   if not body:find('"id":"(c%d+)","email":"%1@example.org","balance":"?%d') then
      unanswered_commands = unanswered_commands - 1
   end
   return status == 200 and unanswered_commands >= 0
end
