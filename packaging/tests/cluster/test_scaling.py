"""The voters follow `replicas`, however the release is applied."""

import yaml
from namespace import CHART, ONE_NODE, ROOT, examples, wait_until


def wait_for_advice(cluster, advice):
    logs = examples("Scale")[1]
    wait_until(lambda: advice in cluster.attempt(logs).stdout)


def test_scale_and_grow_the_volumes_without_a_restart(cluster, start_writer):
    cluster.install("--set replicas=1,serviceAccount.create=true")
    cluster.wait_for_ensemble(1)
    writer, first = start_writer(), cluster.containers()[1]

    cluster.run(examples("Scale")[0])
    assert cluster.voters() == [1, 2, 3, 4, 5]
    # The last two steps remove a majority, and then reuse the volumes of removed servers.
    for replicas in (3, 1, 3):
        cluster.upgrade(f"--set replicas={replicas}")
        assert cluster.voters() == list(range(1, replicas + 1))
        cluster.wait_for_ensemble(replicas)
        writer.check()

    cluster.run(*examples("Grow the volumes"))
    cluster.wait_for_ensemble(3)
    [template] = cluster.get("statefulset falconer")["spec"]["volumeClaimTemplates"]
    assert template["spec"]["resources"] == cluster.get("pvc data-falconer-3")["spec"]["resources"] == {"requests": {"storage": "50Gi"}}
    assert cluster.containers()[1] == first
    writer.check()


def test_helm_template(cluster, start_writer):
    cluster.run("kubectl create secret generic own --from-literal peer-secret=$(openssl rand -hex 32) --from-literal super-password=a")
    flags = f"--set {ONE_NODE},existingSecret=own,stopTimeoutSeconds=0"

    def apply(replicas):
        cluster.run(f"helm template falconer {CHART} {flags},replicas={replicas} | kubectl apply -f -")

    def check_and_apply(replicas):
        (cluster.directory / "values.yaml").write_text(f"replicas: {replicas}")
        cluster.run(examples("With helm template")[0].replace("--values", f"{flags} --values"))
        cluster.wait_for_ensemble(replicas)

    # As in Argo CD's first sync, the check runs before any other object exists.
    check_and_apply(3)
    writer = start_writer()

    for replicas in (5, 3):
        apply(replicas)
        cluster.wait_for_ensemble(replicas)

    check_and_apply(1)
    writer.check()

    # Without the check first, the pods usually stop before a job can remove them. On a cordoned node they always do.
    check_and_apply(3)
    cluster.run("kubectl cordon node")
    try:
        apply(1)
        wait_until(lambda: len(cluster.pods()) == 1)
    finally:
        cluster.run("kubectl uncordon node")
    wait_for_advice(cluster, "--set replicas=3")
    apply(3)
    cluster.wait_for_ensemble(3)
    writer.check_nodes(list(writer.acknowledged))


def test_install_over_kept_volumes(cluster, start_writer):
    cluster.restrict_helm()
    cluster.install("--set replicas=1")
    cluster.wait_for_ensemble(1)
    writer = start_writer()
    writer.check()

    cluster.uninstall()
    cluster.install("--set stopTimeoutSeconds=0")
    cluster.wait_for_ensemble(3)

    cluster.uninstall()
    cluster.install("--set replicas=1")
    wait_for_advice(cluster, "--set replicas=3")
    cluster.upgrade("--set replicas=3")
    cluster.wait_for_ensemble(3)
    writer.check_nodes(list(writer.acknowledged))


def test_scaling_down_right_after_the_installation(cluster, start_writer):
    cluster.install("--wait")
    cluster.upgrade("--set replicas=1")
    cluster.wait_for_ensemble(1)
    start_writer().check()


def test_an_installation_does_not_depend_on_its_job_connecting(cluster):
    cluster.create_certificate()
    # The certificate lacks this name.
    cluster.install("--set replicas=1,tls.secretName=certificate,fullnameOverride=other --wait --wait-for-jobs")
    wait_for_advice(cluster, "The voters match")


def test_the_plain_manifest(cluster, start_writer):
    manifest = "packaging/kubernetes/falconer.yaml"
    objects = list(yaml.safe_load_all((ROOT / manifest).read_text()))
    [pod] = [found["spec"]["template"]["spec"] for found in objects if found["kind"] == "StatefulSet"]
    del pod["affinity"]
    pod["containers"][0]["image"] = "localhost/falconer:minimal"
    pod["containers"][0]["resources"]["requests"]["cpu"] = "100m"

    cluster.run(examples("Without Helm")[0].replace(manifest, "-"), stdin=yaml.safe_dump_all(objects))
    cluster.wait_for_ensemble(3)
    writer = start_writer()

    [config] = [found for found in objects if found["kind"] == "ConfigMap"]
    for server in (4, 5):
        config["data"]["falconer.toml"] += f'[[ensemble.servers]]\nid = {server}\nhost = "falconer-{server}.falconer-servers"\n'
    cluster.run("kubectl apply -f -; kubectl scale statefulset falconer --replicas=5", stdin=yaml.safe_dump(config))
    for server in (1, 2, 3):
        cluster.run(f"kubectl delete pod falconer-{server}")
        is_ready = f"kubectl wait --for condition=Ready pod/falconer-{server}"
        wait_until(lambda is_ready=is_ready: cluster.attempt(is_ready).returncode == 0)
    cluster.wait_for_ensemble(5)
    writer.check()
