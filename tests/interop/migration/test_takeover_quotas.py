"""`takeover check` objects to servers that enforce quotas only if the tree has a hard limit."""

import pytest
import tiers
import wire
from command_line import create, run
from takeover import NEW
from takeover_steps import ensembles

pytestmark = [tiers.TAKEOVERS, pytest.mark.falconer_only("runs a ZooKeeper beside Falconer"), pytest.mark.needs("zookeeper")]


def test_only_a_hard_limit_is_an_objection():
    with ensembles(voters=2, new_voters=1, new={**NEW, "standaloneEnabled": "false", "enforceQuota": "true"}) as takeover:
        old = takeover.start().old.leader()
        create(old, "/app")
        run("setquota", "/app", "-n", 5, "--server", old.hosts)
        _, out, errors = takeover.command("check")
        assert "quota" not in (out + errors).lower()

        # ZooKeeper does not say whether it enforces quotas, so this needs no --force.
        run("setquota", "/app", "-N", 5, "--server", old.hosts)
        wire.eventually(lambda: "/app has a hard quota" in "".join(takeover.command("check")[1:]), 30, 0.2)
        assert takeover.command("check")[0] == 1
