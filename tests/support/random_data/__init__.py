"""Random schemas and values for the tests of copies, and an oracle that compares two servers without Kingbus."""
