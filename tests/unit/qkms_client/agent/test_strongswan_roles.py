"""Which end reauthenticates when strongSwan does not tell who has set up the SA."""

from types import SimpleNamespace

import pytest

from qkms_client.agent import strongswan
from qkms_client.agent.target import TargetFailed


def test_a_presumed_responder_tries_after_the_second_timeout(monkeypatch):
    requests = []
    session = SimpleNamespace(
        list_sas=lambda _: [{"tunnel": {"uniqueid": b"1", "state": b"ESTABLISHED", "ppk": b"yes"}}],
        load_shared=lambda _: None,
        rekey=requests.append,
    )
    monkeypatch.setattr(strongswan, "AUTHENTICATION_S", -1)
    target = strongswan.StrongswanTarget("ppk", "tunnel")
    monkeypatch.setattr(target, "_call", lambda request: request(session))
    for key_id in ("first", "second"):
        requests.clear()
        target.install(SimpleNamespace(key_id=key_id, key=bytes(32)))
        assert not target.activate(begins=False)
        for expected in ([], [{"ike-id": b"1", "reauth": "yes"}]):
            with pytest.raises(TargetFailed, match="previous key"):
                target.activate(begins=False)
            assert requests == expected


def test_a_key_is_not_in_use_while_a_second_sa_has_no_ppk(monkeypatch):
    found = [{"uniqueid": b"1", "state": b"ESTABLISHED"}]
    session = SimpleNamespace(list_sas=lambda _: [{"tunnel": sa} for sa in found], load_shared=lambda _: None)
    target = strongswan.StrongswanTarget("ppk", "tunnel")
    monkeypatch.setattr(target, "_call", lambda request: request(session))
    target.install(SimpleNamespace(key_id="first", key=bytes(32)))
    found.append({"uniqueid": b"2", "state": b"ESTABLISHED", "ppk": b"yes"})
    assert not target.activate(begins=False)
    del found[0]
    assert target.activate(begins=False)
