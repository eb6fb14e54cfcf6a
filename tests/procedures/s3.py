"""Follows docs/server/s3.md and the advice in S3 errors, against a real MinIO with Amazon's rules and faults in front:

    python3 tests/procedures/s3.py DETCD MINIO

Every credential has "secret" in it, and no output may. Names below store.test go only to the front, as a proxy.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from pathlib import Path
from unittest import mock

from cluster import TIMEOUT_S, Cluster, Process, arguments, certificate, encode, free_ports, run, wait_for
from s3_front import Front, error

URL = "s3://backups/main"
REGION = "eu-west-1"
KEY_ID = "secret-id"
KEY = "secret-key"
NO_KEYS = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": ""}


class Fixture:
    def __init__(self, detcd, folder, port):
        self.detcd = detcd
        self.folder = folder
        self.store = f"http://127.0.0.1:{port}"
        self.ca, *pair = certificate(folder / "tls", "IP:127.0.0.1,DNS:store.test,DNS:*.store.test")
        self.front = Front(port, *pair)
        self.endpoint = f"http://127.0.0.1:{self.front.port}"

    def request(self, method, path, *options, service="s3"):
        """Sends a request straight to MinIO."""
        signing = ["--aws-sigv4", f"aws:amz:{REGION}:{service}", "--user", f"{KEY_ID}:{KEY}"]
        if service == "s3":
            signing += ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-H", "Content-Type: text/xml"]
        return run("curl", "-sS", "--fail-with-body", *signing, "-X", method, *options, f"{self.store}/{path}")

    def keys(self, prefix):
        return re.findall("<Key>(.*?)</Key>", self.request("GET", f"backups?list-type=2&prefix={prefix}"))

    def session(self, *actions):
        """Returns STS's response with temporary credentials that allow only `actions`."""
        allowed = {"Effect": "Allow", "Action": [f"s3:{it}" for it in actions], "Resource": ["arn:aws:s3:::backups*"]}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [allowed]})
        form = urllib.parse.urlencode({"Action": "AssumeRole", "Version": "2011-06-15", "Policy": policy})
        return self.request("POST", "", "-d", form, service="sts")

    def file(self, name, text):
        (self.folder / name).write_text(text)
        return str(self.folder / name)

    def command(self, *words, succeeds=True, **variables):
        options = {"env": os.environ | variables, "cwd": self.folder, "timeout": TIMEOUT_S}
        # On a terminal, a command says at once that it waits.
        screen, terminal = os.openpty()
        done = subprocess.run(
            [self.detcd, *words], stdout=subprocess.PIPE, stderr=terminal, text=True, check=False, **options
        )
        os.close(terminal)
        done.stderr = ""
        with open(screen, "rb", buffering=0) as shown, contextlib.suppress(OSError):
            while chunk := shown.read(4096):
                done.stderr += chunk.decode()
        assert (done.returncode == 0) == succeeds and "secret" not in done.stdout + done.stderr, done
        return done

    def restores(self, url=URL, **variables):
        """Checks that the archive has all that `archives` wrote. Returns stderr."""
        done = self.command("verify", url, "-w", "json", **variables)
        assert [span["last"]["revision"] for span in json.loads(done.stdout)["spans"]] == [4], done
        return done.stderr

    def refuses(self, text, url=URL, **variables):
        output = self.command("verify", url, succeeds=False, **variables)
        assert text in output.stdout + output.stderr and "waiting" not in output.stderr, output

    @contextlib.contextmanager
    def member(self, *flags, **variables):
        with Cluster(self.detcd, Path(tempfile.mkdtemp(dir=self.folder)), 1, [*flags, "--log-level=debug"]) as cluster:
            with mock.patch.dict(os.environ, variables):
                member = cluster.members[0].start()
            yield cluster
            assert "secret" not in member.log.read_text()

    def archives(self, url, *flags, **variables):
        with self.member("--archive-url", url, "--archive-max-lag=200ms", *flags, **variables) as cluster:
            for revision in range(1, 5):
                if revision > 1:
                    cluster.call("kv/put", {"key": encode("key")})
                wait_for(url, lambda wanted=revision: archived(cluster) == wanted)
            cluster.stop()

    def logs(self, text, *flags, **variables):
        with self.member(*flags, **variables) as cluster:
            wait_for(text, lambda: text in cluster.members[0].log.read_text())


def archived(cluster):
    return cluster.metric(cluster.urls[0], "detcd_archive_revision")


def element(name, text):
    return re.search(f"<{name}>(.*?)</{name}>", text)[1]


def variables_of(session):
    names = {"ACCESS_KEY_ID": "AccessKeyId", "SECRET_ACCESS_KEY": "SecretAccessKey", "SESSION_TOKEN": "SessionToken"}
    return {f"AWS_{variable}": element(name, session) for variable, name in names.items()}


def test_uploads_have_a_checksum_unless_the_store_rejects_it(s3):
    checksum = "x-amz-checksum-sha256"
    s3.front.fault = lambda it: it.command == "PUT" and checksum not in it.headers and error(400, "InvalidRequest")
    s3.archives("s3://backups/locked")
    s3.front.fault = lambda it: checksum in it.headers and error(501, "NotImplemented")
    url = "s3://backups/plain"
    s3.logs("set AWS_REQUEST_CHECKSUM_CALCULATION=when_required", "--archive-url", url)
    s3.refuses("must be when_supported or when_required", AWS_REQUEST_CHECKSUM_CALCULATION="never")
    s3.archives(url, AWS_REQUEST_CHECKSUM_CALCULATION="when_required")
    s3.restores(url, AWS_REQUEST_CHECKSUM_CALCULATION="WHEN_SUPPORTED")


def test_the_listed_permissions_suffice(s3):
    writer = variables_of(s3.session("ListBucket", "PutObject", "DeleteObject"))
    s3.archives("s3://backups/unverified", **writer)
    s3.refuses("AccessDenied", "s3://backups/unverified", **writer)
    s3.restores("s3://backups/unverified", **variables_of(s3.session("ListBucket", "GetObject")))
    member = variables_of(s3.session("ListBucket", "PutObject", "DeleteObject", "GetObject"))
    flags = ["--archive-url=s3://backups/brief", "--archive-max-lag=200ms", "--archive-retention=1s"]
    with s3.member(*flags, **member) as cluster:

        def has_deleted():
            cluster.call("kv/put", {"key": encode("key")})
            return "<DeleteMarker>" in s3.request("GET", "backups?prefix=brief&versions=")

        wait_for("a deletion under Object Lock", has_deleted)
        cluster.stop()
    s3.command("verify", "s3://backups/brief")


def test_an_archive_is_unverified_until_its_member_may_get(s3):
    s3.front.fault = lambda it: it.command == "GET" and not it.url.query and error(403, "AccessDenied")
    with s3.member("--archive-url=s3://backups/denied", "--archive-max-lag=200ms") as cluster:
        (url,) = cluster.urls
        wait_for("the state", lambda: cluster.metric(url, 'detcd_archive_status{state="unverified"}'))
        assert "allow this member to get" in cluster.members[0].log.read_text()
        assert re.search("unverified.*AccessDenied", s3.command("archive-now", "--endpoints", url).stdout)
        assert cluster.metric(url, "detcd_archive_failures_total") == 0
        s3.front.fault = lambda _: None
        s3.command("verify", "s3://backups/denied")
        assert "read back" in s3.command("archive-now", "--endpoints", url).stdout
        wait_for("the state", lambda: cluster.metric(url, 'detcd_archive_status{state="ok"}'))


def test_an_offline_base_is_passed_over_and_replaced(s3):
    with s3.member("--archive-url=s3://backups/cold", "--archive-max-lag=200ms") as cluster:
        wait_for("a base", lambda: archived(cluster))
        cluster.call("kv/put", {"key": encode("key")})
        s3.command("archive-now", "--endpoints", cluster.urls[0])
        newest = max(key for key in s3.keys("cold") if "/bases/" in key)
        s3.front.fault = lambda it: it.url.path.endswith(newest) and error(403, "InvalidObjectState")
        assert re.search(
            "revision 2.*offline", s3.command("verify", "s3://backups/cold", "--save=db").stdout, re.DOTALL
        )
        assert "read back" in s3.command("archive-now", "--endpoints", cluster.urls[0]).stdout
        assert cluster.metric(cluster.urls[0], "detcd_archive_breaks_total") == 1


def test_a_bucket_is_addressed_by_its_host_name(s3):
    s3.front.fault = lambda it: it.headers["Host"] != "backups.store.test" and error(400, "VirtualHostRequired")
    os.environ.update(AWS_ENDPOINT_URL="http://store.test", HTTP_PROXY=s3.endpoint)
    s3.refuses("set AWS_S3_ADDRESSING_STYLE=virtual")
    s3.refuses("must be auto, virtual or path", AWS_S3_ADDRESSING_STYLE="host")
    s3.restores(AWS_S3_ADDRESSING_STYLE="virtual")
    s3.restores(AWS_ENDPOINT_URL="http://backups.store.test", AWS_VIRTUAL_HOSTED_STYLE_REQUEST="true")
    os.environ["AWS_CONFIG_FILE"] = s3.file("config", "[default]\ns3 =\n  addressing_style = virtual\n")
    s3.restores()
    s3.refuses("VirtualHostRequired", AWS_S3_ADDRESSING_STYLE="path")


def test_a_profile_has_all_settings(s3):
    # The proxy would catch a request for the default endpoint.
    os.environ.update(NO_KEYS, AWS_ENDPOINT_URL="", AWS_REGION="", AWS_PROFILE="p", HTTPS_PROXY=s3.endpoint)
    s3.refuses('add them to the profile "p"')
    (s3.folder / ".aws").mkdir()
    s3.file(".aws/credentials", f"[p]\naws_access_key_id = {KEY_ID}\naws_secret_access_key = {KEY}\n")
    endpoint = f"endpoint_url = https://127.0.0.1:{s3.front.tls_port}"
    for rest in (endpoint, f"services = s\n[services s]\ns3 =\n  {endpoint}"):
        s3.file(".aws/config", f"[profile p]\nregion = {REGION}\nca_bundle = {s3.ca}\n{rest}\n")
        s3.restores()


def test_proxies_get_their_password_and_the_store_does_not(s3):
    def authenticate(request):
        expected = None if request.path.startswith("/") else "Basic " + encode("user:secret/@")
        return request.headers["Proxy-Authorization"] != expected and (407, {}, b"")

    s3.front.fault = authenticate
    os.environ.update(AWS_CA_BUNDLE=str(s3.ca), AWS_S3_ADDRESSING_STYLE="virtual")
    s3.restores(HTTP_PROXY=s3.endpoint)
    for scheme in ("http", "https"):
        os.environ["AWS_ENDPOINT_URL"] = f"{scheme}://store.test"
        name = f"{scheme.upper()}_PROXY"
        s3.refuses("407", **{name: f"http://user:secret@127.0.0.1:{s3.front.port}"})
        s3.refuses("percent-encoded", **{name: f"http://user:secret/@@127.0.0.1:{s3.front.port}"})
        s3.restores(**{name: f"https://user:secret%2F%40@127.0.0.1:{s3.front.tls_port}"})
        proxy = {name: f"http://user:secret%2F%40@127.0.0.1:{s3.front.port}"}
        s3.archives(f"s3://backups/{scheme}", "--record", s3.folder / f"record-{scheme}", **proxy)
    s3.refuses("certificate", AWS_ENDPOINT_URL="https://other.store.test", **proxy)
    recorded = [path.read_bytes() for path in s3.folder.glob("record-*/**/*") if path.is_file()]
    assert recorded and not any(b"secret" in data for data in recorded)


def test_short_and_empty_pages_do_not_end_a_listing(s3):
    pages = {}

    def page(rows, token):
        more = f"<IsTruncated>true</IsTruncated><NextContinuationToken>{token}</NextContinuationToken>"
        return 200, {}, f"<ListBucketResult>{rows}{'' if token is None else more}</ListBucketResult>".encode()

    def trickle(request):
        if token := request.query.get("continuation-token"):
            rows = pages[token]
        else:
            found = re.finditer(r"<(Contents|CommonPrefixes)>.*?</\1>", request.forward()[2].decode())
            rows = ["", "", *(row[0] for row in found), ""]
        token = f"{len(pages)}+/="
        pages[token] = rows[1:]
        return page(rows[0], token if rows[1:] else None)

    s3.front.fault = lambda it: it.is_listing and trickle(it)
    s3.restores()
    for token in ("", "same"):
        s3.front.fault = lambda _, token=token: page("", token)
        s3.refuses("no new continuation token")


def test_delete_markers_and_folder_markers_are_not_objects(s3):
    url = "s3://backups/marked"
    s3.archives(url)
    deleted = s3.keys("marked")
    for key in deleted:
        s3.request("DELETE", f"backups/{key}")
    s3.refuses("there is no archive", url)
    s3.archives(url)
    keys = s3.keys("marked")
    for folder in {parent for key in deleted + keys for parent in list(Path(key).parents)[:-1]}:
        s3.request("PUT", f"backups/{folder}/", "-d", "")
    s3.restores(url)
    lost = [key for key in keys if "/log/" in key][-2]
    marker = re.search(r"(?i)x-amz-version-id: (\S+)", s3.request("DELETE", f"backups/{lost}", "-i"))[1]
    s3.command("verify", url, succeeds=False)
    s3.request("DELETE", f"backups/{lost}?versionId={marker}")
    s3.restores(url)


def test_a_restore_outlasts_throttling_and_outages(s3):
    end = time.monotonic() + 5
    s3.front.fault = lambda _: time.monotonic() < end and error(503, "SlowDown")
    assert re.search("waiting for the archive.*SlowDown", s3.restores())
    cut_short = 200, {"Content-Length": 9, "Connection": "close"}, b"x"
    faults = [error(400, "RequestTimeout"), error(500, "InternalError"), (502, {}, b""), cut_short]
    s3.front.fault = lambda it: not it.is_listing and faults and faults.pop()
    with s3.member("--restore-from", URL) as cluster:
        assert cluster.all_keys()[0][encode("key")]["version"] == "3" and not faults
        assert '"msg":"waiting for the archive"' in cluster.members[0].log.read_text()


def test_mistakes_are_named_without_waiting(s3):
    s3.refuses("NoSuchBucket; create the bucket", "s3://new.bucket")
    s3.request("PUT", "new.bucket")
    s3.archives("s3://new.bucket")
    s3.restores("s3://new.bucket")
    s3.refuses(f"set AWS_REGION={REGION}", AWS_REGION="us-west-2")
    s3.refuses("refused", AWS_ENDPOINT_URL=f"http://127.0.0.1:{free_ports(1)[0]}")
    s3.front.fault = lambda _: error(301, "PermanentRedirect", {"x-amz-bucket-region": REGION})
    s3.refuses(f"set AWS_REGION={REGION}", AWS_REGION="us-west-2")
    s3.front.fault = lambda it: not it.is_listing and error(404, "NoSuchBucket")
    s3.refuses("NoSuchBucket")
    s3.front.fault = lambda _: (200, {}, b"<html><body>Sign in</body></html>")
    s3.refuses("not an S3 listing")


def test_expired_keys_are_renewed_in_the_profile(s3):
    def write(variables):
        return s3.file("keys", "[default]\n" + "".join(f"{name} = {value}\n" for name, value in variables.items()))

    def expire(request):
        if request.is_listing or "x-amz-security-token" not in request.headers:
            return None
        write({"aws_access_key_id": KEY_ID, "aws_secret_access_key": KEY})
        return error(400, "ExpiredToken")

    s3.front.fault = expire
    session = variables_of(s3.session("ListBucket"))
    s3.refuses("ExpiredToken; renew the credentials", **session)
    assert "ExpiredToken" in s3.restores(**NO_KEYS, AWS_SHARED_CREDENTIALS_FILE=write(session))


def test_the_credentials_of_roles_are_renewed(s3):
    expired = "2000-01-01T00:00:00Z"

    def responses(session):
        fields = {name: element(name, session) for name in ("AccessKeyId", "SecretAccessKey", "Expiration")}
        pod = json.dumps(fields | {"Token": element("SessionToken", session)})
        return {"/pod": pod, "/sts": session.replace("AssumeRoleRes", "AssumeRoleWithWebIdentityRes")}

    first = responses(re.sub("(?<=<Expiration>)[^<]*", expired, s3.session("ListBucket")))
    second = responses(s3.session("ListBucket", "GetObject"))
    token = s3.file("token", "secret-token")
    os.environ.update(NO_KEYS, AWS_ENDPOINT_URL_STS=f"{s3.endpoint}/sts", AWS_ROLE_ARN="role")
    os.environ["AWS_CONTAINER_CREDENTIALS_FULL_URI"] = f"{s3.endpoint}/pod?secret"
    for path, name in [("/sts", "AWS_WEB_IDENTITY_TOKEN_FILE"), ("/pod", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")]:
        queue = [(200, {}, first[path].encode()), error(400, "Throttling"), (200, {}, second[path].encode())]
        s3.front.fault = lambda it, path=path, queue=queue: it.url.path == path and queue.pop(0)
        assert "Throttling" in s3.restores(**{name: token})
        s3.front.fault = lambda _: (404, {}, b"")
        s3.refuses("404", **{name: token})


def test_no_url_with_a_secret_is_repeated(s3):
    for url in ("s3://id:secret/x@backups/p", f"{s3.endpoint}/backup.db?X-Amz-Signature=secret"):
        for flags in (["--archive-url", url], ["--restore-from", url], [url]):
            s3.logs("fatal", *flags)
        for name in ("ETCD_ARCHIVE_URL", "ETCD_RESTORE_FROM"):
            s3.logs("fatal", **{name: url})
        s3.logs("unrecognized", ETCD_ARCHIVE=url)
        for words in (["verify", url], ["restore", url], ["restore", ".", url], ["restore", "--name=m", url]):
            s3.command(*words, succeeds=False)
        s3.command("undelete", "key", "--endpoints", s3.endpoint, "--archive-url", url, succeeds=False)
    s3.refuses("without credentials", AWS_ENDPOINT_URL=s3.endpoint.replace("//", "//id:secret@"))
    s3.refuses("SignatureDoesNotMatch", AWS_SECRET_ACCESS_KEY="another-secret")


def create_locked_bucket(s3):
    s3.request("PUT", "backups", "-H", "x-amz-bucket-object-lock-enabled: true")
    rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>"
    lock = f"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}</ObjectLockConfiguration>"
    s3.request("PUT", "backups?object-lock=", "-d", lock)


def main(detcd, minio, folder):
    (port,) = free_ports(1)
    s3 = Fixture(detcd, folder, port)
    os.environ.update(HOME=str(folder), MINIO_ROOT_USER=KEY_ID, MINIO_ROOT_PASSWORD=KEY, MINIO_SITE_REGION=REGION)
    os.environ.update(MINIO_DOMAIN="store.test", MINIO_UPDATE="off", MINIO_BROWSER="off")
    with Process(folder / "minio.log", minio, "server", "--address", f"127.0.0.1:{port}", folder / "minio").start():
        wait_for("MinIO", lambda: urllib.request.urlopen(f"{s3.store}/minio/health/cluster", timeout=2))
        create_locked_bucket(s3)
        os.environ.update(AWS_ENDPOINT_URL=s3.endpoint, AWS_REGION=REGION)
        os.environ.update(AWS_ACCESS_KEY_ID=KEY_ID, AWS_SECRET_ACCESS_KEY=KEY)
        s3.archives(URL)
        for name, test in globals().items():
            if name.startswith("test_"):
                print(name, flush=True)
                s3.front.fault = lambda _: None
                with mock.patch.dict(os.environ):
                    test(s3)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(*arguments(sys.argv[1:]), Path(temporary))
