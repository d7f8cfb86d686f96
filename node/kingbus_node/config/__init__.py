"""The node's configuration: one YAML file, overridden by environment variables, and validated at startup.

- Every key has a field in `schema`. Unknown keys, wrong types, values out of range and conflicting keys are rejected
  with the key's path, the value (never a secret) and what was expected. All problems are reported at once.
- Sizes are loaded as bytes (``int``), durations as seconds (``float``).
- Relative paths start at the configuration file's directory, so the working directory does not matter.
- The configuration holds no secrets, only the names of the files that do.

``KINGBUS_<SECTION>__<KEY>`` overrides one key, with another ``__`` for each further level, for example
``KINGBUS_STORAGE__RETENTION__MAX_AGE=3d``. Lists are comma-separated or YAML. An empty value means "not set".

`schema`   the sections and keys, which ``docs/reference/configuration.md`` describes
`values`   the types of settings, and their parsers
`loader`   reads the file and the environment
`live`     lists the keys that can change without a restart
`watcher`  decides when a running node reloads its file

After a reload, `failover.topology` handles added and retired servers. `source.settings` tells which changes need a new
connection to the source.

Tests: ``tests/unit/config/``.

- Reloading: ``tests/unit/config/test_reload.py``, ``tests/unit/failover/test_retiring.py``,
  ``tests/integration/failover/test_reload.py``
"""
