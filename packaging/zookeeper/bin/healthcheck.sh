#!/bin/bash
# The health check of Bitnami's image. It is also a liveness probe, so a server without a quorum passes.
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=../lib/common.sh
. "$(dirname "$(realpath "$0")")/../lib/common.sh"

[[ -n $(ask_plaintext localhost "${ZOO_PORT_NUMBER:-2181}" "${ZOO_HC_TIMEOUT:-5}") ]]
