"""The audit log beside a real ZooKeeper's: the same client does the same on both, and the lines say the same. And identities of the
scheme `digest` with other hashes, which both must write alike.
"""

import re

import pytest
import servers
import wire
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException
from kazoo.security import ACL, Id, make_digest_acl

pytestmark = [pytest.mark.falconer_only("runs a ZooKeeper beside Falconer"), pytest.mark.needs("zookeeper")]
SETTINGS = {"tickTime": 500, "maxClientCnxns": 0, "4lw.commands.whitelist": "*"}
# Log4j's default layout leaves out the logger's name.
LOG4J = """appender.out.type = Console
appender.out.name = out
appender.out.layout.type = PatternLayout
appender.out.layout.pattern = %p %c: %m%n
rootLogger = INFO, out
"""
FIELDS = re.compile(r"\b(INFO|ERROR) .*?((?:session|user)=.*)")


def client_of(server):
    client = KazooClient(hosts=f"127.0.0.1:{server.port}", timeout=10)
    client.start(timeout=15)
    client.add_auth("digest", "bob:verysecret")
    return client


def change_things(server):
    """Every kind of change, done and refused."""
    client = client_of(server)
    steps = [
        lambda: client.create("/a", b"hidden"),
        lambda: client.create("/a", b"hidden"),
        lambda: client.create("/a/e-", b"hidden", ephemeral=True, sequence=True),
        lambda: client.set("/a", b"hidden"),
        lambda: client.set("/none", b"hidden"),
        lambda: client.set("/a", b"hidden", version=77),
        lambda: client.set_acls("/a", [make_digest_acl("eve", "pw", all=True), ACL(1, Id("world", "anyone"))]),
        lambda: client.set("/a", b"hidden"),
        lambda: client.delete("/a/e-0000000009"),
        lambda: client.set_acls("/a", [ACL(31, Id("world", "anyone"))]),
    ]
    for step in steps:
        try:
            step()
        except KazooException:
            pass
    for version in (0, 99):
        together = client.transaction()
        together.create("/m", b"")
        together.check("/m", version)
        together.set_data("/m", b"hidden")
        together.delete("/m")
        together.commit()
    client.stop()
    client.close()
    # The client does not wait for what the end of its session does.
    wire.eventually(lambda: "/a/e-" not in servers.four_letters(server.port, b"dump"), within_s=20)


def said(text):
    """Level and fields of every line, without what differs between two runs, and without hashes, which Falconer leaves out."""
    lines = [FIELDS.search(line) for line in text.splitlines() if "Slf4jAuditLogger" in line]
    plain = [f"{found[1]} {found[2]}" for found in lines]
    return [re.sub(r"(digest:\w+):[^:]*=:", r"\1:", re.sub("session=0x[0-9a-f]+", "session", line)) for line in plain]


def test_the_lines_are_zookeepers(make_server):
    apache = make_server(settings=SETTINGS, apache=True, java_options=["-Dzookeeper.audit.enable=true"])
    (apache.home / "log4j2.properties").write_text(LOG4J)
    apache.start()
    own = make_server(settings=SETTINGS)
    file = own.home / "audit.log"
    own.settings = {**SETTINGS, "audit.enable": "true", "audit.file": file}
    own.start()
    for server in (apache, own):
        change_things(server)
        server.terminate()
    theirs, ours = said(apache.log()), said(file.read_text())
    # ZooKeeper sometimes ends before it has written its last line.
    stopped = "INFO user=root\toperation=serverStop\tresult=invoked"
    assert len(ours) > 15 and ours[-1] == stopped and ours[:-1] == [line for line in theirs if line != stopped]
    assert "hidden" not in file.read_text() and "secret" not in file.read_text()


@pytest.mark.parametrize("algorithm", ["SHA1", "SHA-256", "SHA-512/256", "SHA3-256", "MD5"])
def test_identities_have_the_hash_that_was_asked_for(make_server, algorithm):
    key = "DigestAuthenticationProvider.digestAlg"
    apache = make_server(settings=SETTINGS, apache=True, java_options=[f"-Dzookeeper.{key}={algorithm}"]).start()
    own = make_server(settings={**SETTINGS, key: algorithm}).start()
    lists = []
    for server in (apache, own):
        client = client_of(server)
        client.create("/mine", b"", acl=[ACL(31, Id("auth", ""))])
        lists.append(client.get_acls("/mine")[0])
        client.stop()
        client.close()
    assert lists[0] == lists[1] and lists[0][0].id.scheme == "digest"
