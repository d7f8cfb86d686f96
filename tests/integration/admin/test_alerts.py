"""The alerts in deploy/monitoring pass promtool's checks, and fire only when they should."""

import re
from pathlib import Path

import pytest
import yaml
from support.paths import ROOT
from support.tools.prometheus import promtool

MONITORING = ROOT / "deploy" / "monitoring"


FILES = ("rules.yaml", "operator-rules.yaml")
TESTS = ("rules_test.yaml", "rules_days_test.yaml")


def alerts() -> list[dict[str, object]]:
    documents = [yaml.safe_load((MONITORING / name).read_text()) for name in FILES]
    return [rule for document in documents for group in document["groups"] for rule in group["rules"]]


def test_alert_rules_pass_promtool_tests_and_lint() -> None:
    assert "SUCCESS" in promtool("test", "rules", *TESTS, cwd=MONITORING)
    assert "SUCCESS" in promtool("check", "rules", "--lint=all", "--lint-fatal", *FILES, cwd=MONITORING)


def test_every_alert_has_a_firing_test() -> None:
    expected = "".join((MONITORING / name).read_text() for name in TESTS)
    assert [name for rule in alerts() if f'alertname="{(name := rule["alert"])}"' not in expected] == []


def test_every_alert_that_looks_back_is_tested_for_days_or_documented_to_end() -> None:
    """Any other alert depends only on the present, and so lasts as long as its fault."""
    tested = (MONITORING / "rules_days_test.yaml").read_text()
    ending = re.findall(r"^\| \[(Kingbus\w+)\]", (ROOT / "docs/reference/alerts.md").read_text(), re.MULTILINE)
    looking_back = [rule["alert"] for rule in alerts() if re.search(r"\[\d+[smhd]\]|offset", str(rule["expr"]))]
    assert looking_back
    assert [name for name in looking_back if f'alertname="{name}"' not in tested and name not in ending] == []


@pytest.mark.long
def test_rule_tests_fail_if_an_alert_never_fires(tmp_path: Path) -> None:
    for name in (*FILES, "rules_test.yaml"):
        (tmp_path / name).write_text((MONITORING / name).read_text().replace("quorum{job=~", "quorums{job=~"))
    with pytest.raises(AssertionError, match="KingbusNoQuorum"):
        promtool("test", "rules", "rules_test.yaml", cwd=tmp_path)


def test_every_alert_has_description_severity_and_runbook() -> None:
    headings = {
        line[3:].strip().lower()
        for line in (ROOT / "docs/reference/alerts.md").read_text().splitlines()
        if line.startswith("## ")
    }
    for rule in alerts():
        annotations, labels = rule["annotations"], rule["labels"]
        assert isinstance(annotations, dict)
        assert isinstance(labels, dict)
        assert set(annotations) == {"summary", "description", "runbook"}
        assert labels["severity"] in ("critical", "warning")
        document, _, anchor = str(annotations["runbook"]).partition("#")
        assert document == "docs/reference/alerts.md"
        assert anchor == str(rule["alert"]).lower()
        assert anchor in headings


def test_every_selector_can_be_narrowed_to_one_cluster() -> None:
    """The operator replaces job=~".*" with a cluster's labels. A selector without it would match all clusters."""
    for rule in alerts():
        selectors = re.findall(r"(?:kingbus_\w+|\bup|ALERTS)(\{[^}]*\})?", str(rule["expr"]))
        assert selectors
        assert all('job=~".*"' in selector for selector in selectors), rule["alert"]
