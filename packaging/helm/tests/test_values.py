"""Tests the values whose effect shows in the rendered chart."""

import subprocess
from pathlib import Path

import pytest
import yaml

CHART = Path(__file__).parent.with_name("detcd")
ALL = "monitoring.enabled=true,networkPolicy.enabled=true,auth.secret=s,tls.issuerRef.name=ca"


def render(values, *options):
    output = subprocess.check_output(["helm", "template", "shop", CHART, f"--set={values}", *options])
    return [one for one in yaml.safe_load_all(output) if one]


def stateful_set(values, *options):
    return next(one for one in render(values, *options) if one["kind"] == "StatefulSet")


def pod(values, *options):
    return stateful_set(values, *options)["spec"]["template"]["spec"]


def test_the_pods_do_not_depend_on_the_replicas_or_users():
    assert pod(f"{ALL},replicas=1") == pod(f"{ALL},replicas=5,auth.users[0].name=app")


@pytest.mark.parametrize(("values", "seconds"), [("", 35), ("minReadySeconds=null", 35), ("minReadySeconds=0", 0)])
def test_a_rollout_outwaits_the_dns_cache_even_with_the_values_of_an_older_release(values, seconds):
    assert stateful_set(values)["spec"]["minReadySeconds"] == seconds


@pytest.mark.parametrize(("values", "name"), [("nameOverride=db", "shop-db"), ("fullnameOverride=db", "db")])
def test_all_objects_have_the_name_and_the_common_labels_but_no_selector_has(values, name):
    values = f"{ALL},{values},commonLabels.team=a"
    for one in render(values):
        assert one["metadata"]["name"].startswith(name) and one["metadata"]["labels"]["team"] == "a"
        assert "team" not in str(one.get("spec", {}).get("selector"))
    assert stateful_set(values)["spec"]["template"]["metadata"]["labels"]["team"] == "a"
    assert stateful_set(values)["spec"]["selector"]["matchLabels"]["app.kubernetes.io/part-of"] == "detcd"


@pytest.mark.parametrize(
    ("values", "image"),
    [
        ("image.registry=a.example", "a.example/detcd:x"),
        ("image.registry=a.example,global.imageRegistry=b.example,image.repository=t/detcd", "b.example/t/detcd:x"),
        ("global.imageRegistry=b.example,image.repository=c:5000/detcd", "c:5000/detcd:x"),
    ],
)
def test_a_registry_applies_to_a_repository_without_one(values, image):
    assert pod(f"{values},image.tag=x")["containers"][0]["image"] == image


def test_the_security_context_adapts_to_openshift_and_to_the_values():
    for spec in (pod("openshift=true"), pod("", "--api-versions=security.openshift.io/v1")):
        assert not spec["securityContext"].keys() & {"runAsUser", "runAsGroup", "fsGroup"}
    context = pod("podSecurityContext.fsGroup=", "--set-json=podSecurityContext.runAsUser=1000660000")[
        "securityContext"
    ]
    assert context["runAsUser"] == 1000660000 and "fsGroup" not in context
    (container,) = pod("containerSecurityContext.readOnlyRootFilesystem=false")["containers"]
    assert container["securityContext"]["readOnlyRootFilesystem"] is False


def test_an_existing_service_account_gets_the_role():
    objects = {one["kind"]: one for one in render("serviceAccountName=mine")}
    assert objects["RoleBinding"]["subjects"][0]["name"] == "mine" and "ServiceAccount" not in objects
    assert not {one["kind"] for one in render("rbac.create=false")} & {"Role", "RoleBinding", "ServiceAccount"}


def test_only_the_peers_certificate_has_the_name_that_peers_require():
    client, peer = (one["spec"] for one in render(f"{ALL},tls.peerIssuerRef.name=own") if one["kind"] == "Certificate")
    assert [client["issuerRef"]["name"], peer["issuerRef"]["name"]] == ["ca", "own"]
    assert set(peer["dnsNames"]) - set(client["dnsNames"]) == {"*.shop-detcd-members.default.svc"}
    assert "--peer-cert-allowed-hostname=peer.$(MEMBERS)" in pod(ALL)["containers"][0]["command"]


def test_a_user_is_declared_once(capfd):
    with pytest.raises(subprocess.CalledProcessError):
        render("auth.secret=s,auth.users[0].name=a,auth.users[1].name=a")
    assert "has a twice" in capfd.readouterr().err


def test_each_pod_finds_its_leader_priority_under_its_name():
    command = pod("fullnameOverride=db,leaderPriorities={2,1,0}")["containers"][0]["command"]
    assert "--leader-priority=db-0=2,db-1=1,db-2=0" in command


def test_the_temporary_directory_is_on_a_writable_volume():
    container = pod(ALL)["containers"][0]
    directory = next(one["value"] for one in container["env"] if one["name"] == "TMPDIR")
    assert {"name": "data", "mountPath": directory} in container["volumeMounts"]


@pytest.mark.parametrize(
    ("values", "has_policy"),
    [
        ("", False),
        ("auth.secret=s", True),
        ("auth.secret=s,networkPolicy=null", True),
        ("auth.secret=s,networkPolicy.enabled=false", False),
        ("auth.secret=s,tls.peerSecret=p", False),
        ("tls.clientSecret=c", True),
        ("tls.clientSecret=c,tls.clientCertAuth=false", False),
    ],
)
def test_the_peer_port_is_closed_if_it_would_ask_for_less_than_the_client_port(values, has_policy):
    assert any(one["kind"] == "NetworkPolicy" for one in render(values)) == has_policy
