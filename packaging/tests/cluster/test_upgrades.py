"""A bad change is rejected before it reaches a pod, and a corrected value or a rollback repairs the release."""

import base64

from namespace import CHART, ROOT, examples, printed_command, wait_until

RELEASE_0_5_0 = "a81b4b15d6016b1643cb0ff1a676f1a3654310fa"
JSON_LOG = r"--set 'settings.log\.format=json'"
MISSPELT = r"--set 'settings.log\.formatt=json'"


def test_the_default_installation_on_one_node(cluster, start_writer):
    install, status, fit_one_node = examples("Deploy")
    cluster.run(install)
    wait_until(cluster.containers)

    cluster.run(printed_command(cluster.run(fit_one_node)))
    cluster.wait_for_ensemble(3)
    # The exit code also reports the slow disk of a busy machine.
    assert "leader" in cluster.attempt(status).stdout
    start_writer().check()


def test_a_failed_installation_is_repaired_with_fewer_replicas(cluster, start_writer):
    cluster.install("--set antiAffinity=required")
    wait_until(cluster.containers)

    cluster.run(printed_command(cluster.upgrade("--set replicas=1")))
    cluster.wait_for_ensemble(1)
    start_writer().check()


def test_an_ensemble_that_is_down(cluster, start_writer):
    rollback, replace_pods = examples("Upgrade and repair")
    cluster.install("--set image.tag=wrong,scaling.timeoutSeconds=60")
    cluster.run(printed_command(cluster.upgrade("--set image.tag=zookeeper")))
    cluster.wait_for_ensemble(3)
    writer = start_writer()
    writer.check()

    def run_out_of_memory():
        cluster.upgrade("--set resources.requests.memory=2Mi,resources.limits.memory=2Mi")
        cluster.run("kubectl delete pod --now --ignore-not-found --wait=false falconer-{1,2,3}")
        wait_until(lambda: cluster.ready_count() == 0)

    run_out_of_memory()
    cluster.upgrade("--set resources.limits.memory=1Gi")
    cluster.run(replace_pods)
    cluster.wait_for_ensemble(3)
    writer.check_nodes(list(writer.acknowledged))

    # Revision 4 does not wait for the quorum, unlike one that was made while the servers were ready.
    cluster.upgrade()
    run_out_of_memory()
    cluster.run(printed_command(cluster.run(rollback, fails=True)))
    cluster.wait_for_ensemble(3)
    cluster.run("helm history falconer; helm rollback falconer 5")
    cluster.upgrade()
    cluster.wait_for_ensemble(3)
    writer.check_nodes(list(writer.acknowledged))


def test_bad_values_reach_no_pod(cluster, start_writer):
    cluster.create_certificate()
    cluster.install()
    cluster.wait_for_ensemble(3)
    writer, containers, config = start_writer(), cluster.containers(), cluster.get("configmap falconer")

    for flags, message in [
        (MISSPELT, "log.formatt"),
        (f"{MISSPELT} --set replicas=1,extraEnv[0].name=A", "log.formatt"),
        (r"--set 'settings.log\.format=jsonn'", "jsonn"),
        (r"--set 'settings.client\.plaintext=false'", "no client could connect"),
        (r"--set 'settings.sasl\.jaas_file=/missing'", "/missing"),
        ("--set existingSecret=missing", "peer-secret"),
        ("--set tls.secretName=missing", "tls.crt"),
        ("--set tls.secretName=certificate,backup.enabled=true,backup.keep=long", "backup.keep"),
        ("--set persistence.size=50Gi", "--cascade=orphan"),
        ("--set image.tag=wrong --timeout 20s", "falconer-pull-image"),
    ]:
        assert message in cluster.upgrade(flags, fails=True)
    assert cluster.containers() == containers and cluster.get("configmap falconer") == config
    assert cluster.voters() == [1, 2, 3]

    # The check cannot see a file that the same upgrade creates.
    jaas = """
        settings: {sasl.jaas_file: /jaas/$$file}
        extraDeploy:
          - apiVersion: v1
            kind: Secret
            metadata: {name: jaas}
            stringData: {file: 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_a="b"; };'}
        extraVolumes: [{name: jaas, secret: {secretName: jaas, items: [{key: file, path: $$file}]}}]
        extraVolumeMounts: [{name: jaas, mountPath: /jaas}]
    """
    (cluster.directory / "jaas.yaml").write_text(jaas)
    cluster.upgrade("--values jaas.yaml")
    cluster.wait_for_ensemble(3)
    writer.check()


def test_an_unchecked_mistake_stops_one_pod(cluster, start_writer):
    cluster.install()
    cluster.wait_for_ensemble(3)
    writer, first = start_writer(), cluster.containers()[1]

    cluster.upgrade(f"--no-hooks {MISSPELT}")
    wait_until(lambda: "log.formatt" in cluster.attempt("kubectl logs falconer-3").stdout)
    cluster.run("kubectl annotate pod falconer-1 refresh=volumes")
    wait_until(lambda: "formatt" in cluster.attempt("kubectl exec falconer-1 -- cat /etc/falconer/falconer.toml").stdout)
    cluster.attempt("kubectl exec falconer-1 -- bash -c 'kill 1'")
    wait_until(lambda: cluster.containers().get(1, first) != first)
    writer.check()

    cluster.run(examples("Upgrade and repair")[0])
    cluster.wait_for_ensemble(3)
    writer.check()


def test_no_second_pod_is_stopped(cluster, start_writer):
    cluster.install("--set stopTimeoutSeconds=200")
    cluster.wait_for_ensemble(3)
    writer = start_writer()
    bring_back = cluster.take_down(1)
    containers = cluster.containers()

    cluster.upgrade("--set service.annotations.restarts=nothing")
    refusal = cluster.upgrade(JSON_LOG, fails=True)
    assert "not ready: falconer-1" in refusal and cluster.containers() == containers

    cluster.upgrade(f"--no-hooks {JSON_LOG}")
    wait_until(lambda: "these voters are not ready: 1" in cluster.attempt("kubectl logs falconer-3").stdout)
    writer.check()

    bring_back()
    cluster.run(printed_command(refusal))
    cluster.wait_for_ensemble(3)
    writer.check()


def test_from_the_released_chart_and_back(cluster, start_writer):
    cluster.run(f"mkdir released; git -c safe.directory={ROOT} -C {ROOT} archive {RELEASE_0_5_0}:{CHART} | tar -x -C released")
    cluster.install(f"--set image.tag=released {JSON_LOG}", chart="./released")
    cluster.wait_for_ensemble(3)
    writer, secret = start_writer(), cluster.get("secret falconer")["data"]

    # The new chart runs the released image first.
    for flags, count in [("", 3), ("--set image.tag=zookeeper,replicas=4", 4)]:
        cluster.upgrade(flags)
        cluster.wait_for_ensemble(count)
        writer.check()
    assert cluster.get("secret falconer")["data"] == secret

    cluster.run("helm rollback falconer 1")
    cluster.wait_for_ensemble(3)
    writer.check()


def test_a_new_password(cluster, start_writer):
    cluster.install("--set replicas=1")
    cluster.wait_for_ensemble(1)
    writer = start_writer()

    cluster.run("""kubectl patch secret falconer -p '{"stringData": {"super-password": "OLD"}}'""")
    refusal = cluster.upgrade("--set replicas=3", fails=True)
    assert len(cluster.pods()) == 1
    cluster.run(printed_command(refusal))
    cluster.wait_for_ensemble(1)
    cluster.upgrade("--set replicas=3")
    cluster.wait_for_ensemble(3)

    cluster.run(*examples("Change the super user's password"))
    cluster.wait_for_ensemble(3)
    for password in ("OLD", "NEW"):
        assert "super:" in cluster.run(f"kubectl exec falconer-1 -- falconer whoami --auth digest:super:{password}")

    assert "conflict" in cluster.run("helm rollback falconer 3", fails=True)
    cluster.run("helm rollback falconer 3 --force-conflicts")
    assert base64.b64decode(cluster.get("secret falconer")["data"]["super-password"]) == b"OLD"
    writer.check()


def test_the_move_to_tls(cluster, start_writer):
    tls = cluster.create_certificate()
    cluster.install("--set replicas=1")
    cluster.wait_for_ensemble(1)
    plaintext = start_writer()

    cluster.upgrade("--set tls.secretName=certificate,tls.allowPlaintext=true,replicas=3")
    cluster.wait_for_ensemble(3)
    plaintext.check()
    plaintext.stop()
    writer = start_writer(**tls)

    cluster.upgrade("--set tls.allowPlaintext=false")
    cluster.wait_for_ensemble(3)
    writer.check()
    cluster.run("kubectl exec falconer-1 -- env -i falconer ls / --timeout 3", fails=True)
