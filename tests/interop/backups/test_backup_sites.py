"""A continuous backup as the manual sets it up: over TLS, through a change of the CA, and with a copy in an object store."""

import contextlib
import json
import os
import random
import re
import shutil
import signal
import subprocess
import threading
import time

import prerequisites
import pytest
import servers
import tiers
import wire
from copies import Follower, falconer, start, with_admin_port
from off_site import TOOLS, UPLOAD, issue

pytestmark = [pytest.mark.falconer_only("ZooKeeper has no continuous backup"), pytest.mark.time_limit(240)]
MINIO = servers.ROOT / "target/minio/bin/minio"


def test_a_backup_follows_a_renewal_and_a_change_of_the_ca(make_server, tmp_path):
    certs, other, port = tmp_path / "certs", tmp_path / "other", servers.free_port()
    issue(certs)
    issue(other)
    stores = {"ssl.keyStore.location": certs / "zk1.pem", "ssl.trustStore.location": certs / "ca.pem"}
    server = with_admin_port(make_server, {"secureClientPort": port, "admin.forceHttps": "true", **stores}).start()
    secure = ["--server", f"127.0.0.1:{port}"]
    for options, cause in (([], "requires TLS"), (["--tls-ca", certs / "ca.pem"], "--tls-cert")):
        page = falconer("status", "--timeout=5s", *secure, *options, code=1).stdout.decode()
        assert cause in page and "tls check" in page and "Start it" not in page and "\\" not in page
    with Follower(tmp_path / "backup", *secure, "--tls-ca", certs / "ca.pem", "--tls-cert", certs / "backup.pem") as follower:
        follower.wait_until_current()
        falconer("certs", "add", "backup", "--renew", "--dir", certs)
        wire.eventually(lambda: "reloaded the TLS files" in follower.log())
        for name in ("zk1.pem", "backup.pem", "ca.pem"):
            shutil.copy(other / name, certs / name)
        server.child.send_signal(signal.SIGHUP)
        wire.eventually(
            lambda: (
                falconer(
                    "status", *secure, "--ready", "--tls-ca", other / "ca.pem", "--tls-cert", other / "backup.pem", code=None
                ).returncode
                == 0
            )
        )
        falconer("create", "/after", "--server", server.hosts)
        follower.wait_until_current()
        follower.stop()
    assert b"/after" in falconer("history", "--from", tmp_path / "backup").stdout


def test_history_hides_the_upload_of_a_restore_and_verify_checks_the_coverage(make_server, tmp_path):
    server = start(with_admin_port(make_server))
    with Follower(tmp_path / "backup", "--server", server.hosts) as follower:
        follower.wait_until_current()
        falconer("backup", tmp_path / "full", "--server", server.hosts)
        falconer("create", "/undone", "--server", server.hosts)
        falconer("restore", tmp_path / "full", "--everything", "--yes", "--server", server.hosts)
        follower.wait_until_current()
        follower.stop()
    history = falconer("history", "--from", tmp_path / "backup").stdout
    assert b"deleted by a backup" in history and b"/zookeeper/restore" not in history
    falconer("verify", tmp_path / "backup")
    coverage = tmp_path / "backup/coverage.json"
    intact = coverage.read_text()
    for corrupt in (intact[:-3], intact.replace('time_ms":1', 'time_ms":2'), intact.replace("checksum", "checksun")):
        coverage.write_text(corrupt)
        assert b"coverage.json" in falconer("verify", tmp_path / "backup", code=3).stderr


@pytest.fixture
def s3(tmp_path):
    """Starts MinIO on loopback, and returns the whole environment of an rclone whose remote `s3` leads there.

    `rclone serve s3` cannot stand in for S3: it deletes an object if the upload that replaces it is interrupted.
    """
    prerequisites.require("rclone", "minio")
    address = f"127.0.0.1:{servers.free_port()}"
    environment = {"PATH": f"{TOOLS}:{os.environ['PATH']}", "HOME": str(tmp_path)}
    settings = {"MINIO_ROOT_USER": "test-key", "MINIO_ROOT_PASSWORD": "test-secret", "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    remote = {"TYPE": "s3", "PROVIDER": "Minio", "ENDPOINT": f"http://{address}", "ENV_AUTH": "false"}
    remote |= {"ACCESS_KEY_ID": "test-key", "SECRET_ACCESS_KEY": "test-secret"}
    command = [MINIO, "server", tmp_path / "store", "--address", address, "--quiet"]
    with subprocess.Popen(command, env=environment | settings) as store:
        try:
            environment |= {f"RCLONE_CONFIG_S3_{key}": value for key, value in remote.items()}
            subprocess.run(["rclone", "mkdir", "s3:my-bucket", "--quiet"], env=environment, check=True)
            yield environment
        finally:
            store.kill()


@tiers.UPLOADS
def test_an_interrupted_upload_leaves_a_restorable_copy(make_server, s3, tmp_path):
    server, stop = start(with_admin_port(make_server)), threading.Event()
    session, remote = wire.open_session(server.port), "s3:my-bucket/falconer"
    upload = ["sh", UPLOAD, tmp_path / "backup", remote]

    def write():
        while not stop.wait(0.01):
            session.set_data("/node", random.randbytes(5000))

    def download_and_verify(name):
        subprocess.run(["rclone", "copy", remote, tmp_path / name, "--quiet"], env=s3, check=True)
        return tmp_path / name, falconer("verify", tmp_path / name, "--json", code=None)

    session.create("/node")
    writer = threading.Thread(target=write)
    with Follower(tmp_path / "backup", "--server", server.hosts, "--every", "3s", "--keep", "15s") as follower:
        follower.wait_until_current()
        # The first upload must include a file of changes.
        session.set_data("/node", b"")
        follower.wait_until_current()
        writer.start()
        try:
            begin = time.monotonic()
            subprocess.run(upload, env=s3, check=True)
            took_s = time.monotonic() - begin
            directory, _ = download_and_verify("first")
            for number in range(10):
                time.sleep(1)
                with subprocess.Popen(upload, env=s3, process_group=0) as child:
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        child.wait(random.uniform(0, 1.5 * took_s))
                    if child.poll() is None:
                        os.killpg(child.pid, signal.SIGKILL)
                # Once retention has passed the end of the copy, only a complete upload leaves no gap. test_upload.py covers that gap.
                newest = max(directory.glob("*.changes"))
                if not (tmp_path / "backup" / newest.name).exists():
                    # An upload fails if retention deletes a file that it is comparing.
                    follower.child.send_signal(signal.SIGSTOP)
                    subprocess.run(upload, env=s3, check=True)
                    follower.child.send_signal(signal.SIGCONT)
                directory, done = download_and_verify(f"copy-{number}")
                assert done.returncode == 0, done.stderr
                ranges = [line for line in map(json.loads, done.stdout.splitlines()) if "to_zxid" in line]
                assert ranges
                for line in ranges:
                    falconer("restore", directory, "--at", line["to_zxid"], "--data-dir", tmp_path / "restored")
                    shutil.rmtree(tmp_path / "restored")
        finally:
            stop.set()
            writer.join()
        follower.wait_until_current()
        follower.stop()
    subprocess.run(upload, env=s3, check=True)
    directory, done = download_and_verify("last")
    assert done.returncode == 0 and {file.name for file in directory.iterdir()} == {
        file.name for file in (tmp_path / "backup").iterdir()
    } - {"lock", "keep"}


@tiers.UPLOADS
def test_an_upload_killed_within_a_file_keeps_the_previous_version(make_server, s3, tmp_path):
    server = start(with_admin_port(make_server))
    remote = "s3:my-bucket/falconer"
    upload = ["sh", UPLOAD, tmp_path / "backup", remote]
    with Follower(tmp_path / "backup", "--server", server.hosts) as follower:
        follower.wait_until_current()
        falconer("create", "/uploaded", "--server", server.hosts)
        follower.wait_until_current()
        subprocess.run(upload, env=s3, check=True)
        for number in range(5):
            falconer("create", f"/later-{number}", random.randbytes(50_000).hex(), "--server", server.hosts)
        follower.wait_until_current()
        follower.stop()

    throttled = {**s3, "RCLONE_BWLIMIT": "16k", "RCLONE_STATS": "100ms", "RCLONE_STATS_LOG_LEVEL": "NOTICE"}
    with subprocess.Popen(upload, env=throttled, process_group=0, stderr=subprocess.PIPE, text=True) as child:
        assert any(re.search(r"\.changes: *[2-8]\d% */ *[\d.]+ ?Ki", line) for line in child.stderr)
        os.killpg(child.pid, signal.SIGKILL)

    subprocess.run(["rclone", "copy", remote, tmp_path / "copy", "--quiet"], env=s3, check=True)
    falconer("verify", tmp_path / "copy")
    history = falconer("history", "--from", tmp_path / "copy").stdout
    assert b"/uploaded" in history
    assert b"/later" not in history
