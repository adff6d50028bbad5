-- Fixes of 5,000 vehicles that drive, for wrk: BENCH_FIXES in one upload, or one in a query as OsmAnd sends it.
-- Rounds have times of their own. After BENCH_UPLOADS requests a round begins again. Each answer must begin with
-- BENCH_ANSWER.

dofile(debug.getinfo(1, "S").source:match("^@(.*/)") .. "../counting.lua")

local each = tonumber(os.getenv("BENCH_FIXES"))
local began = 1.6e12 + 1e10 * tonumber(os.getenv("BENCH_ROUND"))
local uploads = tonumber(os.getenv("BENCH_UPLOADS"))
local answer = os.getenv("BENCH_ANSWER")
local vehicles, of_one = 5000, 10
local line = '{"device":"van-%d","time":%.0f,"lat":%.5f,"lon":%.5f,"speed":%.1f,"heading":%d}\n'
local query = "/?id=van-%d&timestamp=%.0f&lat=%.5f&lon=%.5f&speed=%.1f&speed_unit=kn&bearing=%d"
-- What wrk asks for first it does not send.
local sent = -1

local function fix(form, number)
   local run = math.floor(number / of_one)
   local vehicle, second = run % vehicles, math.floor(run / vehicles) * of_one + number % of_one
   return string.format(form, vehicle, began + second * 1000, 45 + vehicle % 100 / 10 + second / 1e4,
                        5 + vehicle / 500, number % 30, number % 360)
end

function request()
   local first = (1 + sent % uploads) * each
   sent = sent + 1
   if each == 1 then
      return wrk.format("GET", fix(query, first))
   end
   local lines = {}
   for number = first, first + each - 1 do
      lines[#lines + 1] = fix(line, number)
   end
   return wrk.format("POST", "/fixes", nil, table.concat(lines))
end

function is_right(status, body)
   return status == 200 and body:sub(1, #answer) == answer
end
