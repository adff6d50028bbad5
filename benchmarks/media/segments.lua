-- Asks for the same segment again and again, and prints what came.

done = function(summary)
  local errors = summary.errors
  local failed = errors.connect + errors.read + errors.write + errors.status + errors.timeout
  io.write(string.format('{"bytes":%d,"microseconds":%d,"failed":%d}\n', summary.bytes, summary.duration, failed))
end
