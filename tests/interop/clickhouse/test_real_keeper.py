"""Falconer beside a real ClickHouse Keeper: random requests to both, and the manual's migration. Needs `.ci/install clickhouse`."""

import os
import re
from collections import Counter

import keeper
import pytest
import real_keeper
from copies import falconer
from keeper_comparison import Known, compare
from procedures import commands
from test_keeper_client import COUNT_INTACT, FILL_MAP, clickhouse

pytestmark = [
    pytest.mark.long_only(part="clickhouse"),
    pytest.mark.falconer_only("the oracle is Keeper"),
    pytest.mark.needs("clickhouse"),
    pytest.mark.time_limit(900),
]

_, COPY, _, INSTALL, VERIFY = (block.removeprefix("$ ") for block in commands("clickhouse", "Migrate a cluster")[:5])
IDENTITY = "digest:user:password"
SEQUENCES = int(os.environ.get("KEEPER_SEQUENCES", "150"))


@pytest.fixture
def old(tmp_path):
    with real_keeper.running(tmp_path / "keeper") as running:
        yield running


def test_random_requests_show_the_known_differences_and_no_other(old):
    with keeper.Replicas() as replicas:
        new = replicas.add().start()
        differences = [one for seed in range(SEQUENCES) for one in compare(old.port, new.port, seed)]
    found = Counter(one.kind for one in differences)
    print(found)
    unknown = sorted((one.story for one in differences if one.kind is None), key=len)
    assert not unknown, "\n\n".join(unknown[:3])
    assert set(found) == set(Known)


def test_the_manuals_migration_keeps_the_tables_of_clickhouse(old, tmp_path):
    (tmp_path / "clickhouse").mkdir()
    with clickhouse(tmp_path / "clickhouse", [old]) as run:
        assert run(FILL_MAP.format(500), "SELECT generateSerialID('s')", "SELECT generateSerialID('s')") == "0 1"

    with keeper.Replicas() as replicas:
        new = [replicas.add() for _ in range(3)]
        for replica in new:
            replica.set_servers(new)

        def follow(command, *flags):
            places = {"keeper1:9181": old.hosts, "falconer1:9181": new[2].hosts, "/etc/falconer/keeper_config.xml": str(new[0].config)}
            command = re.sub("|".join(places), lambda match: places[match[0]], command.splitlines()[0])
            return falconer(*[tmp_path / word if word == "tree.backup" else word for word in command.split()[1:]], *flags).stdout

        assert b"equal" in follow(COPY, "--source-auth", IDENTITY)
        follow(re.search("falconer restore [^&]*", INSTALL)[0])
        keeper.scale(new)
        assert b"equal" in follow(VERIFY, "--source-auth", IDENTITY, "--auth", IDENTITY)

        with clickhouse(tmp_path / "clickhouse", new) as run:
            assert run(COUNT_INTACT, "SELECT generateSerialID('s')") == "500 2"
