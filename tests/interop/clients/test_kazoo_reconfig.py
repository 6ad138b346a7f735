"""Runs kazoo's own reconfig tests, on an ensemble of this suite in place of the one that kazoo would start."""

import importlib
import sys
import types

import pytest
import servers
from kazoo.security import make_digest_acl_credential


@pytest.fixture(scope="module")
def test_class():
    settings = {"reconfigEnabled": "true", "DigestAuthenticationProvider.superDigest": make_digest_acl_credential("super", "test")}
    ensemble = servers.Ensemble(3, {**servers.QUICK, **settings}, apache=servers.ORACLE)
    try:
        cluster = [types.SimpleNamespace(running=True, address=server.hosts) for server in ensemble.start().servers]
        with pytest.MonkeyPatch.context() as patch:
            # Only kazoo's own launcher uses these modules.
            for name in ("OpenSSL", "jks"):
                patch.setitem(sys.modules, name, types.ModuleType(name))
            patch.setattr("kazoo.testing.harness.get_global_cluster", lambda: cluster)
            yield importlib.import_module("kazoo.tests.test_client").TestReconfig
    finally:
        ensemble.remove()


@pytest.mark.parametrize("name", ["test_no_super_auth", "test_add_remove_observer", "test_bad_input"])
def test_reconfig(test_class, name):
    case = test_class(name)
    try:
        case.setUp()
        getattr(case, name)()
    finally:
        case.tearDown()
