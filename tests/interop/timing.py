"""Timing-sensitive assertions, the only kind of failure that may cause a retry. Also a pytest plugin, registered by conftest.py.

    timing.check(took_s < 1, f"shutdown took {took_s:.2f} s")

A missed bound does not end the test, so every other assertion still runs. The test is repeated only if nothing else failed in its
setup, body or teardown. The terminal summary lists every retry.
"""

import pytest
from _pytest.runner import runtestprotocol

ATTEMPTS_MAX = 3
RETRY_PROPERTY = "timing_retry"

missed = []
retries = []


def check(within_bound, measured):
    """Asserts an upper bound on a latency or a duration. Never use it for a safety property."""
    if not within_bound:
        missed.append(measured)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item, nextitem):
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    for attempt in range(1, ATTEMPTS_MAX + 1):
        missed.clear()
        reports = runtestprotocol(item, nextitem=nextitem, log=False)
        if not missed or not all(report.passed for report in reports):
            break
        if attempt < ATTEMPTS_MAX:
            # Reports carry these properties from pytest-xdist's workers to the process that prints the summary.
            item.user_properties.append((RETRY_PROPERTY, f"attempt {attempt}: {'; '.join(missed)}"))
    else:
        call = next(report for report in reports if report.when == "call")
        call.outcome = "failed"
        call.longrepr = f"all {ATTEMPTS_MAX} attempts missed a timing bound, the last with: {'; '.join(missed)}"
    for report in reports:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


def pytest_runtest_logreport(report):
    if report.when == "teardown":
        retries.extend(f"{report.nodeid}: {text}" for name, text in report.user_properties if name == RETRY_PROPERTY)


def pytest_terminal_summary(terminalreporter):
    for retry in retries:
        terminalreporter.write_line(f"TIMING RETRY {retry}")
