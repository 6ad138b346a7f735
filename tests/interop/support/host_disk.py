"""Servers report a disk with less than 10% free. That may be true of the machine that runs the tests, and says nothing about a test."""

import re
import shutil

import servers

HEALTH = "its disk is nearly full"
WARNING = re.compile(r"The disk of .* is nearly full")


def is_nearly_full():
    # The margin covers what other tests free in the meantime.
    usage = shutil.disk_usage(servers.ROOT)
    return usage.free < usage.total * 0.12


def without_its_findings(status):
    """Returns the output of `falconer status --json` as it would be on a disk with free space."""
    findings = [finding for finding in status["findings"] if not (WARNING.match(finding["what"]) and is_nearly_full())]
    return status | {"findings": findings, "state": status["state"] if findings or not status["findings"] else "healthy"}


def is_only_warning(text):
    """Whether the output of `falconer status` has warnings, and all are about this disk."""
    warnings = re.findall(r"^! (.*)", text, re.MULTILINE)
    return bool(warnings) and all(map(WARNING.match, warnings)) and is_nearly_full()


def is_well(health):
    return health.endswith("well") or (health.endswith(HEALTH) and is_nearly_full())
