"""Tells the errors that concern only one object or row from those after which a dump or a load must not go on."""

from typing import Final

_OF_THE_SERVER: Final = frozenset(
    (
        *range(1, 1000),  # the operating system and the storage engine
        *(1004, 1006, 1015, 1016, 1021, 1024, 1025, 1026, 1030, 1034, 1114, 1194, 1195, 1712, 1878, 3675),  # files
        *(1037, 1038, 1041, 1135, 1197, 1206, 1226, 1637, 3019, 3170, 4081, 4082),  # memory and other limits
        *(1053, 1317, 1927, 1969, 3024, 3169),  # a shutdown, KILL, a time limit
        *(1205, 1213, 1180, 1181, 1412, 1689),  # locks and transactions
        *(1036, 1209, 1223, 1290, 1792, 1836, 1874, 1881),  # it is read-only
        *(1044, 1045, 1046, 1047, 1227, 1419, 1820),  # the account and its session
        *(1050, 1813),  # a table is in the way
        *(*range(1152, 1162), 1184, *range(2000, 3000), 4031),  # the connection
    )
)
NO_TABLESPACE: Final = (3510, 1812)
"""ER_TABLESPACE_MISSING_WITH_NAME, and MySQL 5.7's code. The server lacks something that it can be given."""
READ_ONLY_TRANSACTION: Final = 1792
GONE: Final = (1146, 1305, 1360, 1539)
"""The errors for a view, routine, trigger and event that does not exist."""


def is_about_object(code: int) -> bool:
    """Return whether other statements can succeed after this error. That holds for an unknown one, so the caller must
    report the object.
    """
    return code > 0 and code not in _OF_THE_SERVER and code not in NO_TABLESPACE


def is_unreadable(code: int) -> bool:
    """Return whether this error of SHOW CREATE means that a view or a program exists, and cannot be shown."""
    return code not in GONE and (is_about_object(code) or code == READ_ONLY_TRANSACTION)
