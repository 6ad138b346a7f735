"""The count of open files, which the server takes without listing them."""

from pathlib import Path

import servers
import wire


def test_the_count_follows_many_connections(make_server):
    server = make_server({**servers.QUICK, "maxClientCnxns": 0, "maxSessionTimeout": 60_000}).start()

    def is_accurate():
        metrics = dict(line.split("\t") for line in servers.four_letters(server.port, b"mntr").splitlines())
        listed = len(list(Path(f"/proc/{server.pid}/fd").iterdir()))
        # The command's own connection is closed by now, and so is the directory if the server has listed it.
        return 0 <= int(metrics["zk_open_file_descriptor_count"]) - listed <= 2

    sessions = [wire.open_session(server.port, timeout_ms=60_000) for _ in range(300)]
    wire.eventually(is_accurate)
    for session in sessions:
        session.close()
    wire.eventually(is_accurate)
