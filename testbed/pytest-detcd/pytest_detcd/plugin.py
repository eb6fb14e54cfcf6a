"""Runs each test that uses the fixture `detcd` as often as `detcd-sim serve` asks, and reports it once."""

import contextlib
import os
import signal
import threading
import time
from collections.abc import Generator, Iterator

import pytest
from _pytest.runner import runtestprotocol
from _pytest.terminal import TerminalReporter

from .cluster import Cluster, FaultError
from .server import Server

RUN = pytest.StashKey[tuple[Server, Cluster]]()
#: Why a test has no cluster.
ERROR = pytest.StashKey[str]()
#: The attribute of a report that has the server's summary, if a test that has not failed needs one.
SUMMARY = "detcd_summary"
INCONCLUSIVE = "inconclusive"
#: How long a fixture, or a test that was interrupted, may clean up after its cluster has gone.
GRACE_S = 5.0


def pytest_addoption(parser: pytest.Parser) -> None:
    text = "fail each test with the fixture `detcd` that is inconclusive, for example because it met no fault"
    parser.getgroup("detcd").addoption("--deny-inconclusive", action="store_true", help=text)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "detcd(*flags): the arguments of `detcd-sim serve` for the fixture `detcd`")


@pytest.fixture
def detcd(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """A new cluster. It is healthy, unless `@pytest.mark.detcd(...)` has other arguments for `detcd-sim serve`."""
    if RUN not in request.node.stash:
        why = request.node.stash.get(ERROR, "`detcd` must be an argument of the test or of one of its fixtures")
        pytest.fail(why, pytrace=False)
    cluster: Cluster = request.node.stash[RUN][1]
    for name, value in cluster.env.items():
        monkeypatch.setenv(name, value)
    return cluster


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        names = getattr(item, "fixturenames", None)
        if names is not None and "detcd" not in names and item.get_closest_marker("detcd"):
            names.insert(0, "detcd")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    if "detcd" not in getattr(item, "fixturenames", ()):
        return None
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    marker = item.get_closest_marker("detcd")
    path = os.path.relpath(item.path, item.config.invocation_params.dir)
    label = ["pytest", "::".join([path, *item.nodeid.split("::")[1:]])]
    flags = [str(flag) for flag in marker and marker.args or ["healthy"]]
    if item.config.getoption("deny_inconclusive") and "--deny-inconclusive" not in flags:
        flags.append("--deny-inconclusive")
    server = Server(flags, label)
    if marker and marker.kwargs:
        item.stash[ERROR] = 'the marker `detcd` takes the arguments of `detcd-sim serve`, such as "--each-call"'
    reports = run_once(item) if ERROR in item.stash else run_all(item, server, "--deny-inconclusive" in flags)
    explain(item, server, reports)
    teardown = pytest.CallInfo.from_call(lambda: item.session._setupstate.teardown_exact(nextitem), "teardown")
    if teardown.excinfo:
        reports[-1] = pytest.TestReport.from_item_and_call(item, teardown)
    for report in reports:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


def has_failed(report: pytest.TestReport) -> bool:
    return report.failed and not str(report.longrepr).startswith("[XPASS(strict)]")


def run_once(item: pytest.Item) -> list[pytest.TestReport]:
    """Runs the test with new function-scoped fixtures, and keeps those of wider scopes."""
    item._report_sections.clear()
    return runtestprotocol(item, log=False, nextitem=item.parent)  # type: ignore[arg-type]


class Subtests:
    """Collects the failures of subtests, which pytest logs at once."""

    def __init__(self) -> None:
        self.failures: list[str] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self.failures.append(report.longreprtext)


def run_all(item: pytest.Item, server: Server, denies_inconclusive: bool) -> list[pytest.TestReport]:
    """Returns the reports of the run that the summary explains, or else of the first."""
    kept: list[list[pytest.TestReport]] = []
    with contextlib.closing(server.runs()) as runs:
        for env in runs:
            item.stash[RUN] = (server, Cluster(env))
            if kept and item.getparent(pytest.Class):
                # A method gets a new instance of its class.
                vars(item).pop("_instance", None)
                vars(item).pop("_obj", None)
            item.config.pluginmanager.register(subtests := Subtests())
            try:
                reports = run_once(item)
            finally:
                item.config.pluginmanager.unregister(subtests)
            # Only the first run can skip the test, since a later skip may be due to a fault. Any run can xfail it.
            skips = [report for report in reports if report.skipped]
            # The body of the first run may have met a fault, too.
            is_denied = denies_inconclusive and any(report.when == "call" for report in skips)
            if skips and not kept and not is_denied or any(hasattr(report, "wasxfail") for report in skips):
                server.abandon()
                return reports
            failures = subtests.failures + [report.longreprtext for report in reports if has_failed(report)]
            output = "\n".join([reports[-1].capstdout, reports[-1].capstderr, *failures]).strip()
            server.answer(bool(failures), any(report.skipped for report in reports), output)
            kept.append(reports if failures or not kept else kept[0])
    if kept:
        explained = server.result.get("explained_run")
        return kept[-1 if explained is None else min(explained, len(kept) - 1)]
    # The fixture fails with this, unless the test is skipped.
    item.stash[ERROR], server.result = server.result["summary"], {}
    return run_once(item)


def explain(item: pytest.Item, server: Server, reports: list[pytest.TestReport]) -> None:
    """Adds the server's summary to a failure, or turns it into a failure, an inconclusive outcome or a note."""
    result = server.result
    failure = next(filter(has_failed, reports), None)
    if not result:
        return
    if failure:
        failure.sections.append(("Captured detcd", result["summary"]))
    elif result["status"] != 0:
        reports[-2].outcome, reports[-2].longrepr = "failed", result["summary"]
    elif result["verdict"] != "ok" or result.get("untested") or any(run["report"] for run in result["runs"]):
        call = reports[-2]
        # The attributes of a report also reach the controller of pytest-xdist.
        vars(call)[SUMMARY] = result["summary"]
        if result["verdict"] == INCONCLUSIVE and call.passed:
            # JUnit XML and other plugins know only three outcomes.
            call.outcome = "skipped"
            call.longrepr = (str(item.path), (item.location[1] or 0) + 1, result["summary"])
            vars(call).pop("wasxfail", None)


@pytest.hookimpl(tryfirst=True)
def pytest_report_teststatus(report: pytest.TestReport | pytest.CollectReport) -> tuple[str, str, str] | None:
    if report.skipped and hasattr(report, SUMMARY):
        return INCONCLUSIVE, "I", INCONCLUSIVE.upper()
    return None


def pytest_terminal_summary(terminalreporter: TerminalReporter) -> None:
    """Says why tests were inconclusive, and what those that passed have not tested. No warning filter can hide that."""
    reports = [report for reports in terminalreporter.stats.values() for report in reports if hasattr(report, SUMMARY)]
    if reports:
        terminalreporter.section("detcd", yellow=True)
    for report in reports:
        terminalreporter.line(f"{report.nodeid}: {getattr(report, SUMMARY)}")


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Confines the faults of `--each-call` to the test itself, without its fixtures."""
    if RUN not in item.stash:
        return (yield)
    server, cluster = item.stash[RUN]
    try:
        with failing_when_ended(server, 0):
            cluster._call("POST", "/begin?provisional")
            return (yield)
    finally:
        with contextlib.suppress(OSError, FaultError):
            cluster.heal()


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(request: pytest.FixtureRequest) -> Generator[None, object, object]:
    """Only a function's fixtures can wait for its cluster. Those of wider scopes belong to other nodes."""
    if RUN not in request.node.stash:
        return (yield)
    with failing_when_ended(request.node.stash[RUN][0], GRACE_S):
        return (yield)


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None]:
    if RUN not in item.stash:
        return (yield)
    with failing_when_ended(item.stash[RUN][0], GRACE_S):
        return (yield)


@contextlib.contextmanager
def failing_when_ended(server: Server, grace_s: float) -> Iterator[None]:
    """Interrupts code whose cluster has gone, as after `--timeout`. Only the main thread can get the signal."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    thread = threading.get_ident()
    lock = threading.Lock()
    is_running = True
    due: float | None = None

    def interrupt() -> None:
        nonlocal due
        now = time.monotonic()
        if due is None:
            due = now + grace_s
        with lock:
            if is_running and now >= due:
                signal.pthread_kill(thread, signal.SIGUSR2)
                # The next finalizer may wait for the cluster, too.
                due = now + GRACE_S

    previous = signal.signal(signal.SIGUSR2, lambda *_: is_running and pytest.fail("detcd has stopped the test here"))
    outer = server.while_ended
    server.while_ended = interrupt
    try:
        yield
    finally:
        with lock:
            is_running = False
        server.while_ended = outer
        signal.signal(signal.SIGUSR2, previous)
