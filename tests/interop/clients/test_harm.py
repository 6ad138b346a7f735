"""A sample of `harm_campaign`, against the recorded results of the other servers. Only the campaign compares waits."""

import harm_campaign
import harm_scenes
import pytest

pytestmark = [pytest.mark.time_limit(240), pytest.mark.falconer_only("ZooKeeper's results are recorded")]


# No outcome of these scenes depends on a delay of less than several seconds.
@pytest.mark.needs("zookeeper")
@pytest.mark.parametrize("name", ["pause-beyond-sync-limit", "lost-quorum-with-local-sessions"])
def test_a_fault_costs_clients_no_more_than_on_any_other_server(name):
    scene = harm_scenes.BY_NAME[name]
    seed, others = harm_campaign.recorded(scene)
    assert harm_campaign.excess_counts(scene, harm_campaign.play(scene, harm_campaign.THIS_BUILD, seed), others) == []


@pytest.mark.parametrize(
    "name", ["pause-beyond-lease", "leader-pause-on-slow-links", "leader-crash-while-follower-lags", "lost-quorum-with-local-sessions"]
)
def test_the_comparison_rejects_release_0_6_0(name):
    scene = harm_scenes.BY_NAME[name]
    _, others = harm_campaign.recorded(scene)
    assert harm_campaign.excess_counts(scene, others.pop("0.6.0"), others)
