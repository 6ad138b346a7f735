"""Runs a test server with the binary of an earlier release."""

import prerequisites


def run_release(server, version):
    """The test must declare that it needs `release-VERSION`."""
    command = server.falconer_command()
    server.falconer_command = lambda: [prerequisites.release_binary(version), *command[1:]]
