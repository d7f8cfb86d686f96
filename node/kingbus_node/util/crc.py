"""CRC-32 as used by zlib, MySQL binlog events and the log's files, from the fastest installed implementation.

Every byte is checksummed once or twice on its way through a node, so this is on the hot path. ISA-L uses the CPU's
carry-less multiplication and reaches 10 to 50 GB/s, where zlib reaches 2 to 4 (decision 0013). Both release the GIL for
more than a few KiB, and both give the same results.
"""

try:
    from isal.isal_zlib import crc32, crc32_combine
except ImportError:  # a platform without a wheel, or a CLI-only install, where speed does not matter
    from zlib import crc32, crc32_combine

__all__ = ["crc32", "crc32_combine"]
