"""How long applications cannot commit after their source is lost, with Kingbus and with Group Replication."""
