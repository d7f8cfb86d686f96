"""Upgrade from the previous release, with data and under load, using only the manual's commands."""

from e2e import earlier_releases
from e2e.helpers import Sandbox
from e2e.operator_upgrade import OperatorUpgrade


def test_upgrade_from_previous_release(
    operator_upgrade: OperatorUpgrade, stage: Sandbox, image: str, mirror: str
) -> None:
    operator_upgrade.install(earlier_releases.LAST)
    stage.apply(stage.manifest())
    stage.wait_settled(3)
    stage.add_replica()
    stage.workload.everything()
    stage.source.sql("FLUSH BINARY LOGS")
    stage.assert_converges()
    # From here on, only Kingbus has the older binlogs.
    stage.source.sql(f"PURGE BINARY LOGS TO '{stage.source.binary_logs()[-1]}'")

    with stage.load():
        operator_upgrade.upgrade()
        stage.wait(lambda: stage.images() <= {image, mirror}, "every pod to run this release")
        stage.wait_settled(3)

    stage.add_replica()
    stage.assert_converges()
