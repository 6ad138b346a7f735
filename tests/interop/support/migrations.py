"""The commands of the migration that keeps every Stat."""

import subprocess
from contextlib import contextmanager

import servers
from copies import falconer

AUTH = "digest:owner:secret"


@contextmanager
def copying(source, file, *flags):
    """Yields a running copy that waits for the clients to stop. It must finish once the block has ended."""
    command = [servers.BINARY, "mirror", f"{source.hosts}/", "--to-backup", file, *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as copy:
        try:
            assert any("stop the clients" in line for line in copy.stdout) and not file.exists()
            yield copy
            assert "equal" in copy.communicate(timeout=90)[0] and copy.returncode == 0
        finally:
            copy.kill()


def restore(file, server, *flags):
    falconer("restore", file, server.write_config(server.settings), *flags)
    return server


def verify(source, target, code=0):
    done = falconer("mirror", f"{source.hosts}/", f"{target.hosts}/", "--verify", "--auth", AUTH, "--source-auth", AUTH, code=code)
    return done.stdout.decode()


def tree(client, path):
    nodes = {path: (*client.get(path), client.get_acls(path)[0])}
    for name in client.get_children(path):
        nodes |= tree(client, f"{path}/{name}")
    return nodes
