-- A sysbench script like oltp_insert, with rows of a chosen size. The server fills them, so a client uses little CPU.
sysbench.cmdline.options = {
   row_bytes = {"Size of each row's value", 200},
   table_size = {"Ignored: the table starts empty", 0},
}

function prepare()
   sysbench.sql.driver():connect():query("CREATE TABLE sbtest1 (id BIGINT AUTO_INCREMENT PRIMARY KEY, c LONGBLOB)")
end

function thread_init()
   connection = sysbench.sql.driver():connect()
   insert = string.format("INSERT INTO sbtest1 (c) VALUES (REPEAT('x', %d))", sysbench.opt.row_bytes)
end

function event()
   connection:query(insert)
end
