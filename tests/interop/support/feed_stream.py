"""A client of `GET /api/feed`."""

import base64
import http.client
import json


class Stream:
    def __init__(self, server, query, headers=None, source="127.0.0.1"):
        port = server.settings["admin.serverPort"]
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20, source_address=(source, 0))
        self.connection.request("GET", f"/api/feed?{query}", headers=headers or {})
        self.response = self.connection.getresponse()
        assert (self.response.status, self.response.headers["Content-Type"]) == (200, "text/event-stream"), self.response.read()
        self.last_id = None

    def event(self):
        fields = dict(line.decode().rstrip("\n").split(": ", 1) for line in iter(self.response.readline, b"\n") if line != b":\n")
        if not fields:
            return self.event()
        self.last_id = fields.get("id", self.last_id)
        return fields["event"], json.loads(fields["data"])

    def next(self):
        """Returns the next event other than progress."""
        return next(event for event in iter(self.event, None) if event[0] != "progress")

    def changes(self):
        name, group = self.next()
        assert name == "changes"
        return [summary(change) for change in group["changes"]]

    def snapshot(self):
        assert self.next()[0] == "snapshot_begin"
        nodes = []
        while (event := self.next())[0] == "snapshot_nodes":
            assert self.last_id is None, "a snapshot cannot be resumed"
            nodes += map(summary, event[1]["nodes"])
        assert event[0] == "snapshot_end" and self.last_id
        return nodes

    def close(self):
        self.response.close()
        self.connection.close()


def summary(change):
    return change["kind"], change["path"], None if change["data"] is None else base64.b64decode(change["data"])
