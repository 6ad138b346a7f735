"""Guards that apply only to callers on other hosts."""

import http.client
import socket
import ssl

import pytest
import servers
import wire
from admin_client import request, token, wait_until_ready, with_admin_port
from guard_tables import QUERY, ROUTES
from namespaces import add_address, isolated
from test_tls import FILES, tls_settings

pytestmark = pytest.mark.falconer_only("these are Falconer's guards")
REMOTE, OTHER_REMOTE = "192.0.2.1", "192.0.2.2"


@isolated
def test_a_server_for_tls_clients_sends_no_data_over_plain_http(make_server):
    add_address(REMOTE)
    admin = {"admin.portUnification": "true", "admin.serverAddress": "0.0.0.0"}
    settings = tls_settings(ssl__clientAuth="none", client__plaintext="false", **admin)
    server = wait_until_ready(make_server(with_admin_port(settings)).start())
    for method, path, right in ROUTES:
        response = request(server, method, path + QUERY, token(server), source=REMOTE)
        is_refused = response.status == 403 and b"needs HTTPS" in response.body
        assert is_refused == (right not in ("Probe", "Metrics", "Status", "Reset")), (path, response)

    assert request(server, "GET", "/api/node?path=/").status == 200
    context = ssl.create_default_context(cafile=FILES / "ca.pem")
    https = http.client.HTTPSConnection("127.0.0.1", server.settings["admin.serverPort"], source_address=(REMOTE, 0), context=context)
    https.request("GET", "/backup", headers=token(server))
    assert https.getresponse().status == 200


@isolated
def test_only_an_operator_changes_the_log_level_from_another_host(make_server):
    add_address(REMOTE)
    server = wait_until_ready(make_server(with_admin_port(**{"admin.serverAddress": "0.0.0.0"})).start())
    assert request(server, "POST", "/log?level=info", source=REMOTE).status == 401
    assert request(server, "POST", "/log?level=info", token(server), source=REMOTE).status == 200


@isolated
def test_only_allowed_addresses_reach_the_learner_ports(make_server):
    add_address(REMOTE)
    add_address(OTHER_REMOTE)
    ports = {"learnerQuorumPort": servers.free_port(), "learnerElectionPort": servers.free_port()}
    learners = {"zookeeperPasswords": "true", "learnerAddress": "0.0.0.0", "learnersAllowed": REMOTE, "initLimit": 100}
    server = make_server({**servers.QUICK, **ports, **learners}).start()
    for port in ports.values():
        with (
            socket.create_connection(("127.0.0.1", port), timeout=0.5, source_address=(REMOTE, 0)) as allowed,
            socket.create_connection(("127.0.0.1", port), timeout=20, source_address=(OTHER_REMOTE, 0)) as other,
        ):
            assert other.recv(1) == b""
            # The server waits for the learner's greeting.
            with pytest.raises(TimeoutError):
                allowed.recv(1)
    wire.eventually(lambda: "rejected a ZooKeeper learner" in server.log())
    assert f"address={OTHER_REMOTE}" in server.log() and f"address={REMOTE}" not in server.log()
