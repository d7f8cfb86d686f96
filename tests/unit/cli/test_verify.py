"""``kingbus verify`` through a real admin server, on an intact log and on a corrupt one."""

import json
from pathlib import Path

from click.testing import CliRunner
from unit.admin.fakes import FakeNode
from unit.admin.servers import serving
from unit.store.samples import new_log

from kingbus_node.cli import main
from kingbus_node.store.segment import list_segments, log_path


def test_verify_reports_corruption_exits_1_and_requests_repair(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path, transactions=50)
    log.close()
    node = FakeNode(log_directory=tmp_path)
    with serving(node) as server:

        def run(*arguments: str) -> tuple[int, str, str]:
            result = CliRunner(env={"KINGBUS_ADMIN": f"http://{server.address}"}).invoke(main, ["verify", *arguments])
            return result.exit_code, result.stdout, result.stderr

        code, out, err = run()
        assert (code, err) == (0, "")
        assert [line.split() for line in out.splitlines()][2:] == [
            ["Transactions", "50"],
            ["Gaps", "-"],
            ["Corruptions", "0"],
        ]

        path = log_path(tmp_path, list_segments(tmp_path)[0])
        content = bytearray(path.read_bytes())
        content[-1] ^= 1
        path.write_bytes(content)
        code, out, err = run("-o", "json")
        assert (code, err) == (1, "")
        (corruption,) = json.loads(out)["damages"]
        assert corruption["file"] == path.name
        assert "Corruptions   1\n" in run()[1]

        assert node.corruptions == 2 * [path.name], "the node hears of it each time"

        code, out, err = run("--repair")
        assert (code, out) == (1, "")
        assert "nobody has an intact copy" in err
        node.repairable = {path.name}
        code, out, err = run("--repair")
        assert (code, err, node.repaired) == (1, f"{path.name}: fetched from node-2\n", [path.name])
        content[-1] ^= 1
        path.write_bytes(content)
        assert run("--repair")[::2] == (0, "")
        assert node.repaired == [path.name]

        node.log_directory = tmp_path / "gone"
        code, out, err = run()
        assert (code, out) == (1, "")
        assert "verification failed before the end of the log" in err
