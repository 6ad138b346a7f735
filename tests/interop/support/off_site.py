"""The script and the tools that upload a backup, and the certificates of a backup over TLS."""

import prerequisites
import servers
from copies import falconer

UPLOAD = servers.ROOT / "packaging/helm/falconer/files/upload.sh"
TOOLS = prerequisites.OBJECT_STORE_TOOLS


def issue(directory):
    falconer("certs", "init", "--dir", directory)
    falconer("certs", "add", "zk1", "--host", "127.0.0.1", "--dir", directory)
    falconer("certs", "add", "backup", "--dir", directory)
