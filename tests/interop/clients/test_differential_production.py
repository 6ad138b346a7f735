"""Falconer in production conditions responds as ZooKeeper does. See differential_production.py."""

import os

import differential
import differential_production
import pytest

pytestmark = pytest.mark.slow


@pytest.mark.falconer_only("it starts both kinds of server itself")
@pytest.mark.time_limit(1800)
def test_a_full_ensemble_responds_as_zookeeper_does(make_server):
    apache = make_server(differential.SETTINGS, apache=True, java_options=["-Dzookeeper.forceSync=no"])
    sequences = int(os.environ.get("DIFFERENTIAL_SEQUENCES", "60"))
    differential_production.explore(os.environ.get("DIFFERENTIAL_SEED", "1"), sequences, apache)
