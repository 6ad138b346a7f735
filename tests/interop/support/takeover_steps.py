"""Runs the switch of a takeover, and interrupts it at a chosen step."""

import re
import socket
import subprocess
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import servers
from old_leader import held_leader
from takeover import QUICK_JVM, Takeover


@contextmanager
def ensembles(**options):
    takeover = Takeover(**options)
    try:
        yield takeover
    finally:
        takeover.remove()


def switch(takeover, *arguments, timeout_s=60):
    """Runs a switch that must succeed, and returns its output."""
    code, out, errors = takeover.switch(*arguments, timeout_s=timeout_s)
    assert code == 0, out + errors + takeover.new.logs()
    return out


@contextmanager
def curator(hosts):
    """Yields a function that makes a default Curator client write, and returns its session id."""
    source = Path(__file__).parents[1] / "java" / "DefaultCurator.java"
    command = ["java", *QUICK_JVM, "-XX:+UseSerialGC", "-cp", f"{servers.CLASSPATH}/*", source, hosts]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:

        def session():
            print(file=client.stdin, flush=True)
            line = next(line for line in client.stdout if line.startswith(("0x", "failed")))
            assert line.startswith("0x"), line
            return line.strip()

        try:
            yield session
            client.stdin.close()
            client.wait(timeout=30)
        finally:
            client.kill()


def serve(server):
    """Starts `falconer serve` on a shadow's directory."""
    server.falconer_command = lambda: servers.Server.falconer_command(server)
    server.spawn()


@contextmanager
def intercepted_control(takeover, trigger, action):
    """Yields a configuration whose control requests pass through a proxy. It runs `action` in place of any that contains `trigger`."""

    def copy(source, target):
        with suppress(OSError):
            while (data := source.recv(65536)) and not (trigger in data and action()):
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def accept(listener, port):
        with suppress(OSError):
            while True:
                client = listener.accept()[0]
                server = socket.create_connection(("127.0.0.1", port))
                for pair in (client, server), (server, client):
                    threading.Thread(target=copy, args=pair, daemon=True).start()

    text = (takeover.new.servers[0].home / "zoo.cfg").read_text()
    with ExitStack() as stack:
        for port in re.findall(r"server\.\d+=127\.0\.0\.1:(\d+)", text):
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            threading.Thread(target=accept, args=(listener, int(port)), daemon=True).start()
            text = text.replace(f"=127.0.0.1:{port}:", f"=127.0.0.1:{listener.getsockname()[1]}:")
        (takeover.new.home / "intercepted.cfg").write_text(text)
        yield takeover.new.home / "intercepted.cfg"


def crash_everything_before(takeover, request):
    """Runs a switch, and kills it and all shadows when it sends `request`."""
    reached = threading.Event()
    with intercepted_control(takeover, request, lambda: reached.set() or time.sleep(60)) as config:
        arguments = [servers.BINARY, "takeover", "switch", config, "--stop", takeover.kill_command()]
        with held_leader(takeover.old), subprocess.Popen(arguments) as command:
            assert reached.wait(60)
            command.kill()
        for server in takeover.new.servers:
            server.kill()
