"""Follows the advice in docs/server/continuous-backup.md and in the archive's messages, under a writer:

    python3 tests/procedures/archive_advice.py DETCD

`tests/operating` runs the guide's own commands, s3.py follows the advice on S3, and the Rust tests that on `undelete`.
"""

import contextlib
import datetime
import json
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path

from cluster import Background, Cluster, Process, arguments, encode, free_ports, run, wait_for


class Fixture:
    def __init__(self, detcd, folder):
        self.detcd = detcd
        self.folder = folder
        self.archive = folder / "archive"

    def cluster(self, count, *flags):
        return Cluster(self.detcd, Path(tempfile.mkdtemp(dir=self.folder)), count, flags)

    def archiving(self, count, *flags):
        return self.cluster(count, "--archive-url", self.archive, "--archive-max-lag=500ms", *flags)

    def archive_now(self, url, *flags, succeeds=True):
        return run(self.detcd, "archive-now", "--endpoints", url, *flags, succeeds=succeeds)

    def save(self, *flags, source=None, succeeds=True):
        file = Path(tempfile.mkdtemp(dir=self.folder)) / "saved.db"
        output = run(self.detcd, "verify", source or self.archive, "--save", file, "-w=json", *flags, succeeds=succeeds)
        return json.loads(output) if succeeds else output

    def restored_owner(self, *flags, source=None):
        with self.cluster(1, "--restore-from", source or self.archive, *flags) as cluster:
            return cluster.start().all_keys()[0][encode("owner")]["value"]

    def keys(self, name, *keys):
        (self.folder / "new").write_text("\n".join(keys))
        return ["--encryption-key-file", str((self.folder / "new").replace(self.folder / name))]


def put(cluster, value, url=None):
    request = {"key": encode("owner"), "value": encode(value)}
    return int(wait_for("a put", lambda: cluster.call("kv/put", request, url))["header"]["revision"])


def put_archived(cluster, value):
    revision = put(cluster, value)
    wait_for(value, lambda: all(cluster.metric(url, "detcd_archive_revision") >= revision for url in cluster.urls))
    return revision


def writer(cluster):
    return Background(lambda _: cluster.call("kv/put", {"key": encode("load")}))


def in_state(cluster, state):
    return [url for url in cluster.urls if cluster.metric(url, f'detcd_archive_status{{state="{state}"}}')]


def new_key():
    return os.urandom(32).hex()


@contextlib.contextmanager
def outage(archive):
    """Points the archive's symlink at a file."""

    def point_at(target):
        archive.with_name("link").symlink_to(target)
        archive.with_name("link").replace(archive)

    directory = archive.resolve()
    point_at(Path(__file__).resolve())
    yield
    point_at(directory)


def test_the_original_resumes_once_the_clone_is_gone_and_the_marker_is_deleted(it):
    with it.archiving(1) as original:
        shared = put_archived(original.start(), "nobody")
        original.stop()
        shutil.copytree(original.folder / "m0.detcd", it.folder / "clone")
        client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        moved = ["--data-dir", it.folder / "clone", "--listen-client-urls", client, "--listen-peer-urls", peer]
        with Process(it.folder / "clone.log", *original.members[0].command, *moved).start() as clone:
            put(original, "clone", client)
            it.archive_now(client)
            with writer(original.start()):
                (closed,) = wait_for("the markers", lambda: list(it.archive.glob("*/log/closed")))
                assert "delete the object log/diverged" in it.archive_now(original.urls[0], succeeds=False)
                assert re.search("two clusters.*--revision", it.save(succeeds=False))
                clone.stop()
                clone.command += ["--archive-url", str(it.folder / "other")]
                clone.start()
                closed.with_name("diverged").unlink()
                put_archived(original, "original")
            put(original, "clone", client)
            it.archive_now(client)
        assert it.restored_owner() == encode("original")
        assert it.restored_owner(source=it.folder / "other") == encode("clone")
        earlier = it.archive / re.search(r"subdirectory (\S+)", it.save("--revision", shared, succeeds=False))[1]
        assert it.restored_owner("--restore-to", shared, source=earlier) == encode("nobody")
        undelete = ["undelete", "owner", "--endpoints", original.urls[0], "--revision", shared + 1, "--dry-run"]
        assert "owner  clone" in run(it.detcd, *undelete, "--archive-url", earlier)
        # As if an older release had continued the first branch.
        (earlier / f"bases/{10**6:016}-9-{2**42}-{0:016}-0").touch()
        assert "several histories" in it.save(succeeds=False)
        shutil.rmtree(earlier)
        original.stop()
        put_archived(original.start(), "again")
        run(it.detcd, "verify", it.archive)


def test_members_with_keys_of_their_own_move_to_one_key_and_then_to_plaintext(it):
    own = [new_key() for _ in range(3)]
    shared = new_key()

    def rotate(cluster, first, files):
        def completed():
            pages = [cluster.open(url, "/metrics").read().decode() for url in cluster.urls]
            return [re.findall('detcd_encryption_status.*key="(.*)".*complete', page) for page in pages]

        before = wait_for("the old keys", lambda: all(found := completed()) and found)
        for number, rest in enumerate(files):
            it.keys(f"key{number}", first, rest)
        wait_for("the rewrite", lambda: all(now and now != old for now, old in zip(completed(), before)))
        for url in cluster.urls:
            it.archive_now(url)
        for number in range(3):
            it.keys(f"key{number}", first)

    with it.archiving(3) as cluster:
        for number, member in enumerate(cluster.members):
            member.command += it.keys(f"key{number}", own[number])
        with writer(cluster.start()):
            wait_for("the alert", lambda: len(in_state(cluster, "wrong_key")) == 2 and in_state(cluster, "ok"))
            assert sum("put the same key first" in member.log.read_text() for member in cluster.members) >= 2
            first = put(cluster, "first")
            wait_for("it", lambda: any(cluster.metric(url, "detcd_archive_revision") >= first for url in cluster.urls))
            rotate(cluster, shared, own)
            put_archived(cluster, "second")
            run(it.detcd, "verify", it.archive, *it.keys("kept", shared))
            rotate(cluster, "plaintext", [shared] * 3)
            put_archived(cluster, "third")
        assert it.restored_owner() == encode("third")
        assert "set --encryption-key-file" in it.save("--revision", first, succeeds=False)
        assert it.restored_owner("--restore-to", first, *it.keys("kept", shared)) == encode("first")


def test_a_time_without_one_state_is_restored_by_a_candidate(it):
    (it.folder / "store").mkdir()
    it.archive.symlink_to(it.folder / "store")
    with it.archiving(1) as cluster:
        before = put_archived(cluster.start(), "before")
        with outage(it.archive):
            after = put(cluster, "after")
            assert "the last error was" in it.archive_now(cluster.urls[0], "--timeout=2s", succeeds=False)
            time = datetime.datetime.now(datetime.UTC).isoformat()
            cluster.members[0].kill()
        put_archived(cluster.start(), "accident")
        undelete = [it.detcd, "undelete", "owner", "--endpoints", cluster.urls[0], "--archive-url", it.archive]
        for refusal in (it.save("--time", time, succeeds=False), run(*undelete, "--time", time, succeeds=False)):
            assert "give --revision" in refusal and re.findall(r"revision (\d+)", refusal) == [str(before), str(after)]
        assert re.search("wrote 1 .*next change at", run(*undelete, "--revision", after, "--overwrite"), re.DOTALL)
        with it.cluster(1, "--restore-from", it.archive, "--restore-to", time) as refused:
            assert "--restore-to; candidates" in run(*refused.members[0].command, succeeds=False)
        assert it.restored_owner("--restore-to", after) == encode("after")


def test_a_lost_segment_leaves_earlier_revisions_and_is_followed_by_a_base(it):
    with it.archiving(3) as cluster:
        cluster.start()
        for value in ("kept", "lost", "later"):
            lost = put_archived(cluster, value) - 1
        for segment in it.archive.glob("*/log/*/*/*"):
            if segment.name.split("-")[1] == str(lost):
                segment.unlink()
        refusal = it.save("--revision", lost, succeeds=False)
        last = re.search(r"is (\d+); give that or an earlier --revision", refusal)[1]
        assert it.restored_owner("--restore-to", last) == encode("kept")
        with writer(cluster):
            wait_for("the break", lambda: any(cluster.metric(u, "detcd_archive_breaks_total") for u in cluster.urls))
            wait_for("a base", lambda: len(list(it.archive.glob("*/bases/*-0"))) > 1)
            put_archived(cluster, "repaired")
        assert it.restored_owner() == encode("repaired")
        for member in cluster.members[1:]:
            member.kill()
        wait_for("the lag of a lone member", lambda: cluster.metric(cluster.urls[0], "detcd_archive_lag_seconds") > 2)


def test_a_second_restore_names_its_history_and_takes_the_suggested_bump(it):
    with it.archiving(1) as cluster:
        put(cluster.start(), "first")
        assert "raise --timeout" in it.archive_now(cluster.urls[0], "--timeout=0s", succeeds=False)
        it.archive_now(cluster.urls[0], "--timeout=1m")
    (first,) = it.archive.iterdir()
    with it.archiving(3) as cluster:
        for flags in cluster.founding:
            run(it.detcd, "restore", it.archive, *flags)
        seen = put_archived(cluster.start(), "second")
        undelete = [it.detcd, "undelete", "owner", "--endpoints", cluster.urls[0], "--revision=2", "--dry-run"]
        copy = shutil.copytree(first, it.folder / "copy" / first.name)
        assert f"give one of {copy}" in run(*undelete, "--archive-url", copy.parent, succeeds=False)
        assert "owner  first" in run(*undelete, "--archive-url", copy)
    assert str(first) in it.save(succeeds=False)
    (warning,) = it.save(source=first)["warnings"]
    saved = it.save(*warning.split()[-2:], source=first)
    assert saved["newRevision"] > seen and not saved["warnings"]
    shutil.rmtree(first)
    assert it.restored_owner() == encode("second")


def test_a_directory_expires_with_peers_and_without(it):
    for count in (1, 3):
        with it.archiving(count, "--archive-retention=2s") as cluster, writer(cluster.start()):
            put_archived(cluster, "first")
            oldest = min(it.archive.glob("*/bases/*"))
            wait_for("the deletion", lambda oldest=oldest: not oldest.exists())
        run(it.detcd, "verify", it.archive)
        shutil.rmtree(it.archive)


if __name__ == "__main__":
    (program,) = arguments(sys.argv[1:])
    for name, test in list(globals().items()):
        if name.startswith("test_"):
            print(name, flush=True)
            with tempfile.TemporaryDirectory() as temporary:
                test(Fixture(program, Path(temporary)))
