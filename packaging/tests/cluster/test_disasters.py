"""The manual's steps after the loss of one volume, of a majority, and of all."""

import contextlib
import re

from namespace import examples, wait_until

IN_BACKUP = "kubectl exec deploy/falconer-backup -c backup --"
IN_UPLOAD = "kubectl exec deploy/falconer-backup -c upload --"


@contextlib.contextmanager
def maintenance(cluster):
    stop, start = examples("Recover from disaster")
    cluster.run(stop)
    wait_until(lambda: len(cluster.containers()) == 3)
    yield
    cluster.run(start)
    cluster.wait_for_ensemble(3)
    cluster.run("kubectl exec falconer-1 -- falconer members")


def test_lost_volumes(cluster, start_writer):
    cluster.install()
    cluster.wait_for_ensemble(3)
    writer = start_writer()

    cluster.lose_volumes(2)
    cluster.wait_for_ensemble(3)
    writer.check()

    survived = list(writer.acknowledged)
    cluster.run("kubectl exec falconer-1 -- falconer sync /")
    cluster.lose_volumes(2, 3)
    wait_until(lambda: cluster.ready_count() == 0)
    assert "cannot remove servers" in cluster.upgrade("--set replicas=1", fails=True)

    inspect, rebuild = examples("Rebuild from a surviving volume")
    with maintenance(cluster):
        assert "intact" in cluster.run(inspect)
        moves = re.findall(r"^ +(?:mkdir|mv) .*", cluster.run(rebuild), re.MULTILINE)
        cluster.run("kubectl exec -i falconer-1 -- bash", stdin="\n".join(moves))
    writer.check_nodes(survived)


def wait_for_backup(cluster, path):
    """Waits until the latest backup has the node, and returns its directory."""
    latest = "$(ls -d /backup/{data,since-*} | tail -n 1)"
    search = f"{IN_BACKUP} bash -c 'backup={latest}; falconer restore $backup --path {path} --dry-run >/dev/null && echo $backup'"
    return wait_until(lambda: cluster.attempt(search).stdout.strip())


def test_restore_after_all_volumes_are_lost(cluster, start_writer):
    tls = cluster.create_certificate()
    cluster.run("kubectl create quota cpu --hard limits.cpu=100")
    values = "--set tls.secretName=certificate,resources.limits.cpu=1,stopTimeoutSeconds=0"
    values += ",backup.upload.image=localhost/rclone:1,backup.upload.intervalSeconds=20"
    for container in ("backup", "backup.upload"):
        values += f",{container}.resources.requests.cpu=10m,{container}.resources.limits.cpu=1,{container}.resources.limits.memory=512Mi"
    cluster.install(values)
    cluster.wait_for_ensemble(3)
    writer = start_writer(**tls)

    # The cluster has no object store, so the remote is a directory of the container.
    cluster.run(examples("Back up")[0].replace("s3:my-bucket/falconer", "/tmp/remote"))
    cluster.wait_for_ensemble(3)
    writer.check()
    saved = list(writer.acknowledged)
    assert wait_for_backup(cluster, saved[-1]) == "/backup/data"

    # An invalid option has the same exit code as another ensemble, but must not begin a new backup.
    cluster.upgrade("--no-hooks --set backup.keep=long")
    wait_until(lambda: cluster.attempt("kubectl logs deploy/falconer-backup -c backup").stdout.count("'long'") >= 3)
    assert "since-" not in cluster.run(f"{IN_BACKUP} ls /backup")

    cluster.uninstall()
    cluster.lose_volumes(1, 2, 3)
    wait_until(lambda: not cluster.get("pods")["items"])
    cluster.install(f"{values},backup.enabled=true,backup.upload.remote=/tmp/remote")
    cluster.wait_for_ensemble(3)
    wait_until(lambda: cluster.attempt("kubectl exec falconer-1 -- falconer create /reinstalled").returncode == 0)
    reinstalled = wait_for_backup(cluster, "/reinstalled")
    assert reinstalled.startswith("/backup/since-")
    wait_until(lambda: cluster.attempt(f"{IN_UPLOAD} sh -c 'ls /tmp/remote/coverage.json /tmp/remote/since-*/*.json'").returncode == 0)

    verify, restore = examples("Restore the backup")
    with maintenance(cluster):
        cluster.run(verify)
        cluster.run(restore)

    # This client has run throughout, and rejects servers with a lower zxid than it has seen.
    writer.check_nodes(saved)
    assert wait_for_backup(cluster, writer.acknowledged[-1]) > reinstalled
    cluster.run("kubectl rollout status deployment/falconer-backup --timeout 2m")
