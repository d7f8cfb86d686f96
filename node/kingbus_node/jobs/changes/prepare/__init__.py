"""``kingbus source prepare``: gives the source and the candidates the accounts and settings that a cluster needs."""
