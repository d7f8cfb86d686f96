"""Work on a server with the DBA's account, from a command."""
