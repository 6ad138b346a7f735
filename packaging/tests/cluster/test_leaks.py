"""The chart gives no password and no protected data to another pod, or to those who may read its objects."""

import base64
import json
import shlex

import leak_probe


def test_nothing_leaks_to_other_pods(cluster):
    passwords = dict.fromkeys(["sasl.super_password", "tls.password"], leak_probe.PASSWORD)
    settings = {"admin.address": "0.0.0.0", "admin.four_letter_words": "*", **passwords}
    (cluster.directory / "values.json").write_text(json.dumps({"settings": settings}))
    shown = cluster.install("--values values.json")
    cluster.wait_for_ensemble(3)

    def shell(pod):
        return lambda script: cluster.attempt(f"kubectl exec {pod} -- bash -c {shlex.quote(f'exec 2>&1; {script}')}").stdout

    leak_probe.check(shell("falconer-1"), shell("falconer-2"), cluster.pods()[1]["status"]["podIP"])

    shown += cluster.run("kubectl get all,configmaps,events -o yaml; kubectl logs -l app.kubernetes.io/name=falconer --tail -1")
    generated = [base64.b64decode(value).decode() for value in cluster.get("secret falconer")["data"].values()]
    assert "serving clients on" in shown and len(generated) == 2
    assert not [password for password in (leak_probe.PASSWORD, *generated) if password in shown]
