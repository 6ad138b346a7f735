"""Dubbo registers its providers again only if its session id has changed."""

import pytest
import servers
from sessions import end, kazoo_client


def first_session_id(server):
    client = kazoo_client(server)
    try:
        return client.client_id[0]
    finally:
        end(client)


def first_id_of_a_new_ensemble():
    ensemble = servers.Ensemble(3, servers.QUICK, apache=servers.ORACLE)
    try:
        return first_session_id(ensemble.start().servers[0])
    finally:
        ensemble.remove()


def test_a_server_that_starts_empty_issues_other_ids(make_server):
    assert first_session_id(make_server().start()) != first_session_id(make_server().start())


@pytest.mark.time_limit(150)
def test_an_ensemble_that_starts_empty_issues_other_ids_with_the_same_top_byte():
    first, second = first_id_of_a_new_ensemble(), first_id_of_a_new_ensemble()
    assert first != second
    assert first >> 56 == second >> 56 == 1
