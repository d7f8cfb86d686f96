"""An example for each command, at the end of its ``--help`` and in docs/reference/cli.md. A test parses them."""

from typing import Final

import click

EXAMPLES: Final = """
kingbus archive status
kingbus archive verify --config /etc/kingbus/kingbus.yaml
kingbus archive verify --config /etc/kingbus/kingbus.yaml --time 2d
kingbus backup create
kingbus backup create --config /etc/kingbus/kingbus.yaml --from db2:3306
kingbus backup delete 20261215T020000.118Z-5f0c3a --config /etc/kingbus/kingbus.yaml
kingbus backup fetch 20261215T020000.118Z-5f0c3a --config /etc/kingbus/kingbus.yaml --file backup.sql
kingbus backup list --config /etc/kingbus/kingbus.yaml
kingbus backup prune --config /etc/kingbus/kingbus.yaml --keep 7
kingbus backup prune --config /etc/kingbus/kingbus.yaml --keep 7 --binlogs --dry-run
kingbus backup scheduled --config /etc/kingbus/kingbus.yaml --keep 7
kingbus backup verify --config /etc/kingbus/kingbus.yaml --into spare:3306
kingbus binlogs events binlog.000042 --from 4711 --limit 20 --rows
kingbus binlogs export binlog.000042 binlog.000043 --to /backup
kingbus binlogs find --time 'Tuesday 14:00' --until 14:05
kingbus binlogs list --admin 10.0.0.1:8080
kingbus binlogs purge --before 7d
kingbus binlogs search --table shop.orders --type delete --time 2h
kingbus binlogs undo 3e11fa47-71ca-11e1-9e33-c80aa9429562:9104 --defaults-file dba.cnf
kingbus candidates add db3:3306
kingbus candidates retire db1:3306
kingbus candidates tune db2:3306
kingbus candidates verify
kingbus certs 10.0.0.1 10.0.0.2 10.0.0.3 --to certs
kingbus completion bash
kingbus config apply --dry-run
kingbus config check --config /etc/kingbus/kingbus.yaml
kingbus demo --flavor mariadb
kingbus failover drain db1:3306
kingbus failover off --dry-run
kingbus failover promote db2:3306 --dry-run
kingbus failover rejoin db1:3306 --rewind
kingbus failover status
kingbus gtid contains "$(kingbus gtid executed)" 3e11fa47-71ca-11e1-9e33-c80aa9429562:1-9104
kingbus gtid executed
kingbus gtid purged
kingbus gtid subtract "$(kingbus gtid executed)" "$(mysql -h replica -Ne 'SELECT @@gtid_executed')"
kingbus init --voters 3
kingbus leader show
kingbus leader transfer node-2
kingbus members add 10.0.0.2:7401 10.0.0.3:7401
kingbus members list
kingbus members remove node-3
kingbus node --config /etc/kingbus/kingbus.yaml
kingbus passwords discard cdc
kingbus passwords rotate --all --replica db3:3306
kingbus replicas add db3:3306 --from db2:3306
kingbus replicas forget 3e11fa47-71ca-11e1-9e33-c80aa9429562
kingbus replicas kill 3e11fa47-71ca-11e1-9e33-c80aa9429562
kingbus replicas list
kingbus replicas verify db3:3306 --table 'shop.*'
kingbus restore --config /etc/kingbus/kingbus.yaml --into new:3306 --until '2026-12-15 14:03:07'
kingbus setup
kingbus source drain db1:3306
kingbus source errant apply 5f0c3a9e41b7
kingbus source errant dismiss 5f0c3a9e41b7
kingbus source errant fetch 5f0c3a9e41b7 --file errant.binlog
kingbus source errant list
kingbus source hand-over --dry-run
kingbus source install-hook db1:3306 db2:3306
kingbus source install-plugin db1:3306 clone
kingbus source prepare db1:3306 --candidate db2:3306
kingbus source primary
kingbus source promote db2:3306 --dry-run
kingbus source rejoin db1:3306 --rewind
kingbus source restore-accounts --fallback-defaults-file old-db.cnf
kingbus source set --no-semi-sync
kingbus source show
kingbus source start
kingbus source stop
kingbus source switch db2:3306
kingbus source take-over --dry-run
kingbus status --watch
kingbus users add cdc --include 'shop.*' --exclude 'shop.card_*' --query-as cdc
kingbus users list
kingbus users remove cdc
kingbus verify --repair
kingbus wait nodes --timeout 10m
"""


def add_examples(top: click.Command) -> None:
    for line in EXAMPLES.strip().splitlines():
        _, name, *words = line.split()
        if name != top.name:
            continue
        command = top
        for word in words:
            if not isinstance(command, click.Group):
                break
            command = command.commands[word]
        command.epilog = f"\b\nExample:\n  {line}"
