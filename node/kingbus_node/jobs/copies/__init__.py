"""Works on a server with the DBA's account: inspects it, loads a copy into it, and points it at a log."""
