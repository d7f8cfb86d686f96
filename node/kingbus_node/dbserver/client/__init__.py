"""The client side of the MySQL protocol: the connection, its login, and binlog dumps."""
