"""Statements that create tables, and the foreign keys, triggers and functions that connect them."""

TABLES = [f"CREATE TABLE {name} (id INT PRIMARY KEY)" for name in "tabc"]
FUNCTION = "CREATE FUNCTION f() RETURNS INT BEGIN {}; RETURN 1; END"


def key(child: str, parent: str, actions: str = "") -> str:
    return f"ALTER TABLE {child} ADD CONSTRAINT `K` FOREIGN KEY (id) REFERENCES {parent} (id) {actions}"


def trigger(table: str, body: str, event: str = "INSERT") -> str:
    return f"/*!50003 CREATE*/ /*!50003 TRIGGER g{table} AFTER {event} ON {table} FOR EACH ROW {body} */"
