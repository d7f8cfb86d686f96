"""The binlog archive in object storage. Start at `worker`, which runs `uploader` (writing) and `cache` (reading)."""
