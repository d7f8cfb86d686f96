"""Give the rows of a mistake the columns that their table has now, as the migrations since would have done.

A row event has its columns by position, so it may no longer fit its table after an ALTER TABLE. The undo therefore
reads each such migration since the mistake, and traces every present column back to an old one. It leaves out dropped
columns, gives new ones their defaults, and converts values to their new types. If the server would have rounded, cut or
reinterpreted a value that the undo needs, the undo is refused.

`clauses`     reads what an ALTER TABLE does to columns; `types` reads their types, and builds table maps
`lineage`     finds the old column behind each present one
`values`      converts a value to another type, and computes the default of a new column
`table`       converts the images of one table; `follow` does so for a mistake, or refuses it
`members`     follows the members of ENUM and SET columns through DDL; `old_members` finds that DDL

A migration has a column's new definition, but not its old one. That is known from the table map, from the spare server,
or for members from earlier DDL. Whatever these leave open is not guessed.

Tests: ``tests/integration/undo/test_migrations.py``, ``tests/unit/undo/test_members.py``.
"""
