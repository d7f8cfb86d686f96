"""The node's configuration: one YAML file, overridden by environment variables, and validated at startup.

- Every key has a field in `schema`. Unknown keys, wrong types, values out of range and conflicting keys are rejected
  with the key's path, the value (never a secret) and what was expected. All problems are reported at once.
- Sizes are loaded as bytes (``int``), durations as seconds (``float``).
- Relative paths start at the configuration file's directory, so the working directory does not matter.
- The configuration holds no secrets, only the names of the files that do.

``KINGBUS_<SECTION>__<KEY>`` overrides one key, with another ``__`` for each further level, for example
``KINGBUS_STORAGE__RETENTION__MAX_AGE=3d``. Lists are comma-separated or YAML. An empty value means "not set".
"""
