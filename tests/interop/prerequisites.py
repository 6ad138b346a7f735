"""A pytest plugin that turns skips into failures, so that a missing oracle (ZooKeeper, a KDC, the C client, Prometheus) fails the run.

A test may be skipped only if it has the `may_skip` marker, if it has no parameters to run with, or if ZooKeeper is the server under test.
ALLOW_SKIPS=1 waives the rule on a development machine that lacks an oracle.
"""

import os

import pytest
import servers


def forbid_skip(report):
    if report.skipped and not servers.ORACLE and os.environ.get("ALLOW_SKIPS") != "1":
        _, _, reason = report.longrepr
        report.outcome = "failed"
        report.longrepr = f"{reason}\nThis test may not be skipped. Install what it needs with .ci/install, or set ALLOW_SKIPS=1."
    return report


def has_no_parameters(item):
    return any(not marker.args[1] for marker in item.iter_markers("parametrize"))


def pytest_configure(config):
    config.addinivalue_line("markers", "may_skip(reason): needs privileges, or belongs to .ci/long; a skip is not a failure")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    report = yield
    exempt = item.get_closest_marker("may_skip") or hasattr(report, "wasxfail") or has_no_parameters(item)
    return report if exempt else forbid_skip(report)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report():
    return forbid_skip((yield))
