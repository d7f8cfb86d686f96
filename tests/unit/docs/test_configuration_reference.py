"""The column "restart" of docs/reference/configuration.md, which is generated from the code."""

import re

from support import golden
from support.paths import ROOT

from kingbus_node.config.live import needs_restart
from kingbus_node.source.settings import KEYS

PAGE = ROOT / "docs/reference/configuration.md"
TABLE = re.compile(r"^\| key \| default \| (?:restart \| )?meaning \|\n.*\n((?:\|.*\n)+)", re.MULTILINE)


def restart(key):
    section, name, *_ = key.split(".")
    if section == "source" and name in KEYS and name not in ("endpoints", "tls"):  # those also count in the file
        return "stored"
    return "yes" if needs_restart(key) else "no"


def with_restart(row):
    keys, default, meaning = re.fullmatch(r"\| (.*?) \|(.*?)\| (?:(?:yes|no|stored) \| )?(.*)", row).groups()
    (answer,) = {restart(key) for key in re.findall(r"`(.*?)`", keys)}
    return f"| {keys} |{default}| {answer} | {meaning}\n"


def test_configuration_page_says_which_keys_need_a_restart():
    head = "| key | default | restart | meaning |\n|---|---|---|---|\n"
    text, tables = TABLE.subn(lambda table: head + "".join(map(with_restart, table[1].splitlines())), PAGE.read_text())
    assert tables >= 8
    golden.check(PAGE, text)
