"""Give the rows of a mistake the columns that their table has now, as the migrations since would have done.

`clauses`     reads what an ALTER TABLE does to columns; `types` reads their types, and builds table maps
`lineage`     finds the old column behind each present one
`values`      converts a value to another type, and computes the default of a new column
`table`       converts the images of one table; `follow` does so for a mistake, or refuses it

The log has each new definition, but never the old one. That is known only from the table map, or from the spare server.
Whatever these leave open is not guessed.
"""
