"""Gives real members the trouble of each alert in the chart's alerts.yaml, and runs the rules on their samples:

    python3 -B tests/procedures/alerts.py DETCD PROMTOOL [ALERT | healthy]...

Each alert must fire in its case, and none for a healthy cluster. The full disk needs root, and is skipped without it.

A case scrapes its members every second, until the last seven samples or more show the trouble. promtool gets these, a
second apart, and their continuation for two hours: a series that rose by at least 1 in both halves of the samples goes
on at its mean rate, and any other keeps its last value. promtool's clock starts at 0, so the time of the scrape is
subtracted from Unix times. Intervals such as the archive's lag and retention are shortened by flags.
"""

import concurrent.futures
import contextlib
import datetime
import json
import os
import re
import shutil
import sys
import tempfile
import time
import traceback
import urllib.error
from pathlib import Path

from archive_advice import new_key, outage, put, put_archived, writer
from cluster import FAILURES, Cluster, arguments, certificate, encode, free_ports, run, wait_for
from s3_front import Front, error

RULES = Path(__file__).resolve().parents[2] / "packaging/helm/detcd/alerts.yaml"
METRICS = set(re.findall(r"\bd?etcd_\w+", RULES.read_text()))
CONTINUED_S = 7200


class Buckets:
    """An S3 in memory. The bucket `no-get` denies reading objects, and `no-delete` deleting them."""

    def __init__(self):
        self.objects = {}

    def serve(self, request):
        bucket, _, key = request.url.path[1:].partition("/")
        objects = self.objects.setdefault(bucket, {})
        if request.is_listing:
            return 200, {}, self.listing(objects.copy(), request.query).encode()
        if bucket == f"no-{request.command.lower()}":
            return error(403, "AccessDenied")
        if request.command == "PUT":
            objects[key] = request.body, datetime.datetime.now(datetime.UTC).isoformat()
            return 200, {"ETag": '"0"'}, b""
        if key not in objects:
            return error(404, "NoSuchKey")
        return 200, {}, (objects.pop(key) if request.command == "DELETE" else objects[key])[0]

    def listing(self, objects, query):
        keys = [key for key in sorted(objects) if key.startswith(query.get("prefix", ""))]
        if "delimiter" in query:
            row = "<CommonPrefixes><Prefix>{}/</Prefix></CommonPrefixes>"
            rows = {row.format(key.partition("/")[0]) for key in keys}
        else:
            row = "<Contents><Key>{}</Key><LastModified>{}</LastModified></Contents>"
            rows = [row.format(key, objects[key][1]) for key in keys if key > query.get("start-after", "")]
        return f"<ListBucketResult>{''.join(rows)}</ListBucketResult>"


class Fixture(contextlib.ExitStack):
    def __init__(self, detcd, folder, ports):
        super().__init__()
        self.detcd = detcd
        self.folder = folder
        self.ports = ports
        self.archive = folder / "archive"
        (folder / "store").mkdir(parents=True)
        self.archive.symlink_to(folder / "store")

    def cluster(self, count, *flags, tls=None):
        return self.enter_context(Cluster(self.detcd, self.folder, count, flags, tls, self.ports[: 2 * count]))

    def standby_of(self, source, *more):
        flags = ["--standby-of", source.urls[0], "--standby-compare-interval=500ms", *more]
        standby = self.enter_context(Cluster(self.detcd, self.folder / "standby", 1, flags, None, self.ports[-2:]))
        standby.start()
        wait_for("equal hashes", lambda: standby.metric(standby.urls[0], "detcd_standby_equal_revision"))
        return standby

    def archiving(self, count, *flags, url=None, tls=None):
        return self.cluster(count, "--archive-url", url or self.archive, "--archive-max-lag=500ms", *flags, tls=tls)

    def key(self, name="key"):
        (self.folder / name).write_text(new_key())
        return ["--encryption-key-file", str(self.folder / name)]


def scrape(cluster):
    """Returns the series of the running members that the rules read, with the labels that Prometheus adds."""
    sample = {}
    for url, member in zip(cluster.urls, cluster.members):
        if member.process.poll() is None:
            with cluster.open(url, "/metrics") as response:
                page = response.read().decode()
            for name, labels, value in re.findall(r"(?m)^(\w+)(?:\{(.*)\})? (\S+)$", page):
                if name in METRICS:
                    sample[f'{name}{{job="detcd",instance="{url}",{labels}}}'] = float(value)
    return sample


def rate(values):
    first, middle, last = values[0], values[len(values) // 2], values[-1]
    return (last - first) / (len(values) - 1) if min(middle - first, last - middle) >= 1 else 0


def is_set(values):
    return min(values) > 0


def observe(cluster, pattern, condition, count=7):
    """Returns the last `count` values of each series, once those of one that matches `pattern` meet `condition`."""
    samples = []

    def scrape_again():
        time.sleep(0.9)  # `wait_for` adds the rest of the second.
        samples.append(scrape(cluster))
        last = samples[-count:]
        if len(last) < count or any(sample.keys() != last[0].keys() for sample in last):
            return None
        series = {name: [sample[name] for sample in last] for name in last[0]}
        return any(re.search(pattern, name) and condition(values) for name, values in series.items()) and series

    return wait_for(f"{condition.__name__} of {pattern}", scrape_again)


def store_is_down(it):
    cluster = it.archiving(1).start()
    put_archived(cluster, "before")
    with outage(it.archive):
        put(cluster, "after")
        return observe(cluster, "lag_seconds", rate)


def member_has_another_key(it):
    cluster = it.archiving(2)
    for number, member in enumerate(cluster.members):
        member.command += it.key(f"key{number}")
    put(cluster.start(), "first")
    return observe(cluster, 'state="wrong_key"', is_set)


def segment_is_deleted(it):
    cluster = it.archiving(1).start()
    wait_for("a base", lambda: list(it.archive.glob("*/bases/*-0")))
    for value in ("kept", "lost", "later"):
        put_archived(cluster, value)
    sorted(it.archive.glob("*/log/*/*/*"))[-2].unlink()
    with writer(cluster):
        return observe(cluster, "breaks_total", is_set)


def outage_overflows_the_buffer(it):
    cluster = it.archiving(1, "--archive-buffer-bytes=1000000").start()
    put_archived(cluster, "before")
    with outage(it.archive):
        for _ in range(8):
            put(cluster, os.urandom(200_000).hex())
    put_archived(cluster, "after")
    assert re.search(r"(?m)^\s*gap", run(it.detcd, "verify", it.archive, "--list"))
    return observe(cluster, "gaps_total", is_set)


def bucket_denies_deletions(it):
    cluster = it.archiving(1, "--archive-retention=2s", url="s3://no-delete").start()
    with writer(cluster):
        return observe(cluster, "delete_failures_total", rate)


def bucket_denies_gets(it):
    cluster = it.archiving(1, url="s3://no-get").start()
    put_archived(cluster, "first")
    return observe(cluster, 'state="unverified"', is_set)


def source_is_down(it):
    source = it.cluster(1).start()
    standby = it.standby_of(source)
    source.stop()
    return observe(standby, "standby_lag_seconds", rate)


def leader_lacks_the_flag(it):
    standby = it.standby_of(it.cluster(1).start())
    standby.stop()
    (member,) = standby.members
    member.command = member.command[: member.command.index("--standby-of")]
    return observe(standby.start(), "standby_failing", is_set)


def source_compacts_beyond_its_standby(it):
    source = it.cluster(1).start()
    standby = it.standby_of(source)
    standby.stop()
    for key in "abc":
        put(source, key)
    source.call("kv/compaction", {"revision": 4})
    return observe(standby.start(), 'state="stopped"', is_set)


def source_has_another_history(it):
    source = it.cluster(1).start()
    put(source, "former")
    standby = it.standby_of(source)
    standby.stop()
    source.stop()
    shutil.rmtree(it.folder / "m0.detcd")
    put(source.start(), "other")
    return observe(standby.start(), "standby_differs", is_set)


def memory_limit_is_low(it):
    return observe(it.cluster(1, "--memory-limit-bytes=100000").start(), "NOMEMORY", is_set)


def disk_is_full(it):
    cluster = it.cluster(1)
    (member,) = cluster.members
    disk = it.folder / "m0.detcd"
    disk.mkdir()
    mount = 'mount -t tmpfs -o size=70m,mode=700 tmpfs "$0" && exec "$@"'
    member.command = ["unshare", "--mount", "sh", "-c", mount, str(disk), *member.command]
    cluster.start()

    def is_put_rejected():
        try:
            cluster.call("kv/put", {"key": encode("large"), "value": encode(os.urandom(700_000).hex())})
        except urllib.error.HTTPError as refusal:
            return b"no space left on device" in refusal.read()

    wait_for("a full disk", is_put_rejected)
    return observe(cluster, "is_disk_full", is_set)


def sole_member_loses_a_value_file(it):
    cluster = it.cluster(1, "--value-memory-bytes=1", "--compress-values=false").start()
    for number in range(3):
        cluster.call("kv/put", {"key": encode(str(number)), "value": encode("v" * 700_000)})
    wait_for("a value file", lambda: cluster.metric(cluster.urls[0], "detcd_value_files"))
    min(it.folder.glob("m0.detcd/member/snap/*.val")).write_bytes(b"")
    with contextlib.suppress(*FAILURES):
        cluster.call("kv/range", {"key": encode("0")})
    return observe(cluster, "damaged_values", is_set)


def emptied_member_founds_a_second_cluster(it):
    cluster = it.cluster(3).start()
    put(cluster, "former")
    cluster.stop()
    emptied, stale, _ = cluster.members
    shutil.rmtree(it.folder / "m0.detcd")
    emptied.command += ["--initial-cluster", f"m0={cluster.founding[0][-1]}"]
    emptied.start()
    put(cluster, "new", cluster.urls[0])
    stale.start()
    # A single meeting sets the metric for 15 s, so only more samples show that it lasts.
    return observe(cluster, "has_two_histories", is_set, count=21)


def member_misses_the_hash_checks(it):
    cluster = it.cluster(3, "--corrupt-check-time=500ms").start()
    put(cluster, "first")
    cluster.members[2].stop()
    return observe(cluster, 'check="hash",result="incomplete"', rate)


def key_file_is_deleted(it):
    cluster = it.cluster(1, *it.key()).start()
    (it.folder / "key").unlink()
    return observe(cluster, "key_reload_failures_total", rate)


def certificate_has_six_days_left(it):
    return observe(it.cluster(1, tls=certificate(it.folder / "tls", days=6)).start(), "expiry", is_set)


def healthy(it):
    flags = [*it.key(), "--archive-retention=2s", "--corrupt-check-time=500ms"]
    tls = certificate(it.folder / "tls", days=8)
    cluster = it.archiving(3, *flags, tls=tls).start()
    standby = it.standby_of(
        cluster, *(f"--standby-{name}={file}" for name, file in zip(("cacert", "cert", "key"), tls))
    )
    oldest = min(wait_for("a base", lambda: list(it.archive.glob("*/bases/*-0"))))
    with writer(cluster):
        wait_for("a deletion", lambda: not oldest.exists())
        series = observe(cluster, 'check="hash",result="complete"', rate)
        series |= observe(standby, 'state="following"', is_set)
    # A missing metric would keep its alert silent, too. An alarm has no series before it is raised.
    missing = METRICS - {name.partition("{")[0] for name in series} - {"etcd_debugging_server_alarms"}
    assert not missing, f"the members do not export {missing}"
    return series


CASES = {
    "detcdArchiveBehind": store_is_down,
    "detcdArchiveUnhealthy": member_has_another_key,
    "detcdArchiveObjectLost": segment_is_deleted,
    "detcdArchiveGap": outage_overflows_the_buffer,
    "detcdArchiveRetentionFailing": bucket_denies_deletions,
    "detcdArchiveUnverified": bucket_denies_gets,
    "detcdStandbyBehind": source_is_down,
    "detcdStandbyStopped": source_compacts_beyond_its_standby,
    "detcdStandbyDiffers": source_has_another_history,
    "detcdStandbyFailing": leader_lacks_the_flag,
    "detcdNoMemory": memory_limit_is_low,
    "detcdDiskFull": disk_is_full,
    "detcdValuesDamaged": sole_member_loses_a_value_file,
    "detcdTwoHistories": emptied_member_founds_a_second_cluster,
    "detcdComparisonIncomplete": member_misses_the_hash_checks,
    "detcdKeyReloadFailing": key_file_is_deleted,
    "detcdCertificateExpiring": certificate_has_six_days_left,
    "healthy": healthy,
}


def check(promtool, it, case):
    with it:
        series = CASES[case](it)
    inputs = []
    for name, values in series.items():
        epoch = time.time() if "_timestamp_seconds{" in name else 0
        seen = " ".join(f"{value - epoch:f}" for value in values)
        inputs.append({"series": name, "values": f"{seen}+{rate(values):f}x{CONTINUED_S}"})
    alerts = ".+" if case == "healthy" else case
    fired = f'group by (alertname) (count_over_time(ALERTS{{alertname=~"{alerts}",alertstate="firing"}}[1d]))'
    expected = [] if case == "healthy" else [{"labels": f'{{alertname="{case}"}}', "value": 1}]
    query = {"expr": fired, "eval_time": f"{CONTINUED_S}s", "exp_samples": expected}
    test = {"interval": "1s", "input_series": inputs, "promql_expr_test": [query]}
    (it.folder / "test.json").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    run(promtool, "test", "rules", it.folder / "test.json")


def main(detcd, promtool, cases, folder):
    unmatched = set(re.findall(r"\balert: *(\S+)", RULES.read_text())) ^ (CASES.keys() - {"healthy"})
    assert not unmatched, f"each alert needs a case, and each case an alert: {unmatched}"
    assert set(cases) <= CASES.keys(), f"the cases are {list(CASES)}"
    if "detcdDiskFull" in cases and os.geteuid() != 0:
        print("*** SKIPPED: detcdDiskFull is NOT TESTED, because mounting a tmpfs needs root ***", flush=True)
        cases.remove("detcdDiskFull")
    front = Front(None, *certificate(folder)[1:])
    front.fault = Buckets().serve
    os.environ.update(AWS_ENDPOINT_URL=f"http://127.0.0.1:{front.port}")
    os.environ.update(AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test")
    # The ports are chosen together, so that no two cases get the same.
    ports = free_ports(8 * len(cases))
    with concurrent.futures.ThreadPoolExecutor(len(CASES)) as pool:
        fixtures = {case: Fixture(detcd, folder / case, ports[at :: len(cases)]) for at, case in enumerate(cases)}
        running = {pool.submit(check, promtool, it, case): case for case, it in fixtures.items()}
        for done in concurrent.futures.as_completed(running):
            print(f"{running[done]}: {'FAILED' if done.exception() else 'ok'}", flush=True)
            if done.exception():
                traceback.print_exception(done.exception())
    return any(done.exception() for done in running)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        sys.exit(main(*arguments(sys.argv[1:3]), sys.argv[3:] or list(CASES), Path(temporary)))
