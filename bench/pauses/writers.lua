-- Each client inserts the numbers 1, 2, 3, ... until its first error, and then prints the last acknowledged one.

function thread_init(thread)
   connection = sysbench.sql.driver():connect()
   acknowledged = 0
end

function event(thread)
   local statement = "INSERT INTO entries (client, number, filler) VALUES (%d, %d, REPEAT('x', 200))"
   if not pcall(connection.query, connection, statement:format(thread, acknowledged + 1)) then
      return true -- ends this thread
   end
   acknowledged = acknowledged + 1
end

function thread_done(thread)
   io.write(("\nacknowledged %d %d\n"):format(thread, acknowledged))
   io.flush()
end
