"""What the chart kingbus-mysql renders for a standby."""

import pytest
from support.manifests import find
from support.paths import ROOT
from support.tools import helm

CHART = ROOT / "deploy" / "helm" / "kingbus-mysql"
ACCOUNT = "standby.host=old,standby.username=mover,standby.existingSecret=old"
STANDBY = f"{ACCOUNT},standby.caSecret=old-ca"


def render(*settings):
    return helm.template(CHART, *(f"--set={one}" for one in settings))


def section(*settings):
    return find(render(*settings), "BinlogCluster", "kingbus")["spec"]["source"].get("standby")


def test_source_is_verified_unless_the_values_choose_otherwise():
    verified = section(STANDBY)
    assert (verified["tls"]["mode"], verified["getPublicKey"]) == ("VerifyIdentity", False)
    chosen = section(ACCOUNT, "standby.tlsMode=Required")
    assert (chosen["tls"], chosen["getPublicKey"]) == ({"mode": "Required"}, True)
    assert section() is section("standby=null") is None


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        (ACCOUNT, "standby.caSecret"),
        ("standby.takeOver=true", "standby.host"),
        (f"{STANDBY},standby.username=", "standby.username"),
        (f"{STANDBY},standby.tlsMode=Required", "standby.caSecret"),
        (f"{STANDBY},standby.copyFrom.host=donor", "standby.copyFrom.username"),
        (f"{STANDBY},initdbScriptsConfigMap=schema", "init scripts"),
    ],
)
def test_incomplete_or_harmful_values_are_refused(settings, named):
    done = helm.run("template", "kingbus", CHART, f"--set={settings}")
    assert (done.returncode, named in done.stderr) == (1, True), done.stderr


def test_takeover_restarts_no_server_and_makes_helm_3_wait_for_writes():
    before, after = render(STANDBY), render(STANDBY, "standby.takeOver=true,standby.host=other")
    assert find(before, "StatefulSet", "kingbus-mysql") == find(after, "StatefulSet", "kingbus-mysql")

    def probe(objects):
        (container,) = find(objects, "Deployment", "kingbus-helm-wait")["spec"]["template"]["spec"]["containers"]
        return container["startupProbe"]["exec"]["command"][-1]

    assert "kingbus-source" not in probe(before)
    assert probe(after) == f"{probe(before)} && mysqladmin --host=kingbus-source --port=3306 --connect-timeout=2 ping"
