"""Runs pytest with the installed plugin on small test files. `detcd-sim` must be on PATH."""

import re

import pytest

pytest_plugins = ["pytester"]

CLIENT = """
import json, os, time, urllib.request, pytest, pytest_detcd

def call(path, **request):
    url = os.environ["ETCD_ENDPOINTS"].split(",")[0] + "/v3/kv/" + path
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    while True:
        try:
            return json.load(opener.open(url, json.dumps({"key": "aw==", **request}).encode()))
        except OSError:
            pass

def version():
    return call("range")["kvs"][0]["version"]
"""


@pytest.fixture
def run(pytester):
    def run(source, *arguments):
        pytester.makepyfile(test_it=CLIENT + source)
        return pytester.runpytest_subprocess(*arguments, timeout=240)

    return run


def test_a_blind_retry_fails_once_with_a_report_and_a_command_that_repeats_it(run, pytester, monkeypatch):
    source = """
@pytest.mark.detcd("--each-call")
def test_put():
    call("put")
    print("the put has returned")
    assert version() == "1"
"""
    result = run(source)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(
        ["*but its reply was lost*", "again: *DETCD_ONLY=lost-reply@begin+put:1 pytest test_it.py::*"]
    )
    report = (pytester.path / re.search("^report: (.*)", result.stdout.str(), re.MULTILINE)[1]).read_text()
    assert "the put has returned" in report and "AssertionError" in report
    monkeypatch.setenv("DETCD_ONLY", "none")
    run(source).assert_outcomes(passed=1)


def test_fixtures_get_no_faults_and_only_those_of_the_function_are_rebuilt(run):
    result = run(
        """
counts = {"module": 0, "function": 0}

@pytest.fixture(scope="module")
def wide():
    counts["module"] += 1
    yield
    print("torn down after", counts)

@pytest.fixture
def key(detcd):
    counts["function"] += 1
    call("put")
    yield
    call("put")
    assert version() == "2"

@pytest.mark.detcd("--each-call")
def test_read(wide, key):
    assert version() == "1"
""",
        "-s",
    )
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines(["*torn down after {'module': 1, 'function': 2}"])


def test_reruns_share_no_instance_go_on_after_a_skip_and_see_subtests(run):
    result = run("""
runs = []

class TestIt:
    @pytest.mark.detcd("--each-call")
    def test_put(self, subtests):
        assert not hasattr(self, "seen")
        self.seen = runs.append(1)
        call("put")
        version()
        if len(runs) == 2:
            pytest.skip()
        with subtests.test():
            assert len(runs) != 4

@pytest.mark.detcd(each_call=True)
def test_keywords(): pass
""")
    assert result.ret == 1
    result.stdout.fnmatch_lines(["*takes the arguments of*"])
    result.stdout.fnmatch_lines(["again: *lost-request@begin+range:1 *"])


def test_a_skip_in_the_first_run_does_not_pass_if_inconclusive_runs_are_denied(run):
    source = """
def test_gives_up(detcd): pytest.skip("etcd is not available")

@pytest.mark.skip
def test_marked(detcd): pass
"""
    run(source).assert_outcomes(skipped=2)
    run(source, "--deny-inconclusive").assert_outcomes(failed=1, skipped=1)


def test_faults_are_injected_on_demand(run):
    run("""
def test_crash(detcd):
    detcd.fault("lost-request")
    call("range")
    assert len(detcd.endpoints) == 3 and detcd.seed == 0
    assert detcd.fault("crash", "m2", duration_ms="1m") == ["m2"]
    assert detcd.status()["faults"] == [{"kind": "crash", "member": "m2"}]
    detcd.heal()
    assert all(member["ready"] for member in detcd.status()["members"])
    with pytest.raises(pytest_detcd.FaultError, match="`crash`"):
        detcd.fault("crsh")
""").assert_outcomes(passed=1)


def test_the_verdicts_of_serve_become_outcomes(run):
    result = run("""
@pytest.mark.detcd("clients")
def test_inconclusive(): pass

@pytest.mark.detcd("clients", "--deny-inconclusive")
def test_denied(): pass

@pytest.mark.detcd("--no-such-flag")
def test_usage(): pass

@pytest.mark.detcd("healthy", "--timeout", "3s")
def test_hang(): time.sleep(1000)

@pytest.mark.skip
def test_skipped(detcd): pass

@pytest.mark.skip
@pytest.mark.detcd("--no-such-flag")
def test_skipped_without_a_cluster(): pass

@pytest.mark.xfail(strict=True)
@pytest.mark.detcd("--each-call")
def test_known_bug():
    call("put")
    assert version() == "1"
""")
    result.assert_outcomes(failed=2, errors=1, skipped=2, xfailed=1)
    for line in ["*--no-such-flag*", "*the command hangs*", "*: inconclusive: the program made no call*"]:
        result.stdout.fnmatch_lines([line])


def test_a_timeout_also_ends_a_fixture_that_waits(run):
    result = run("""
@pytest.fixture
def stuck_setup(detcd): time.sleep(1000)

@pytest.fixture
def stuck_teardown(detcd):
    yield
    time.sleep(1000)

@pytest.mark.detcd("healthy", "--timeout", "1s")
def test_setup(stuck_setup): pass

@pytest.mark.detcd("healthy", "--timeout", "1s")
def test_body_and_teardown(stuck_teardown): time.sleep(1000)

def test_next(detcd): call("put")
""")
    result.assert_outcomes(errors=2, failed=1, passed=1)
    result.stdout.fnmatch_lines(["*the command hangs*"] * 2)


def test_an_inconclusive_test_never_shows_as_passed_and_one_flag_fails_it(run, pytester):
    source = """
@pytest.mark.detcd("clients")
def test_short(): pass

@pytest.mark.detcd("--each-call", "--max-runs=1")
def test_partly():
    call("put")
"""
    result = run(source, "-q", "-p", "no:warnings", "--junitxml=junit.xml")
    assert result.ret == 0
    result.stdout.fnmatch_lines(
        [
            "I. *",
            "*::test_short: inconclusive: the program made no call*",
            "*::test_partly: ok *not tested: *",
            "1 passed, 1 inconclusive in *",
        ]
    )
    assert re.search('<skipped [^>]*message="inconclusive: the program', (pytester.path / "junit.xml").read_text())
    run(source, "--deny-inconclusive").assert_outcomes(passed=1, failed=1)
