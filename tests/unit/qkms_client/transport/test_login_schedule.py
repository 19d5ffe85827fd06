"""When a client logs in, in simulated time."""

from datetime import UTC, datetime
from itertools import pairwise
from types import SimpleNamespace

import pytest

from qkms.fs.pem import PemText
from qkms_client import Login, LoginResult, Profile
from qkms_client.errors import LoginRefused, Unavailable
from qkms_client.transport.flow import Event
from qkms_client.transport.identity import login as module
from qkms_client.transport.identity.login_attempt import Identity

HOUR = 3_600.0


class Pod:
    """Attempts end at once, with `failure` if there is one."""

    def __init__(self, monkeypatch):
        self.now = 0.0
        self.attempts = []
        self.failure = None
        monkeypatch.setattr(module, "attempt_login", self._attempt)
        monkeypatch.setattr(module, "start", lambda *_: False)
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: self.now))
        profile = Profile(
            ca=PemText(b"-----BEGIN CERTIFICATE-----"), login=Login(["127.0.0.1:1"], token_variable="T")
        )
        self.credentials = module.LoginCredentials(profile)

    def _attempt(self, profile, ca, timeout_s):
        self.attempts.append(self.now)
        if self.failure is not None:
            raise self.failure
        # By this machine's clock, every certificate has long expired.
        result = LoginResult("p", "i", datetime(2000, 1, 1, tzinfo=UTC), {})
        return Identity(result, profile, self.now, HOUR, {}, 1, "")

    def call(self, timeout=15.0, refused=None):
        """Returns how long the call has waited."""
        begun = self.now
        flow = self.credentials.log_in(begun, begun + timeout, refused)
        try:
            step = next(flow)
            while True:
                self.now += step.seconds
                step = flow.send(Event(self.now))
        except StopIteration:
            return self.now - begun

    def call_until(self, end):
        while self.now < end:
            assert self.call() == 0
            self.now += 1

    @property
    def gaps(self):
        return [later - earlier for earlier, later in pairwise(self.attempts)]


@pytest.fixture
def pod(monkeypatch):
    return Pod(monkeypatch)


def test_renewals_are_spread_and_delay_no_call(pod):
    pod.call()
    pod.call_until(10 * HOUR)
    assert all(0.5 * HOUR <= gap <= 0.7 * HOUR + 1 for gap in pod.gaps)
    assert max(pod.gaps) - min(pod.gaps) > 60


@pytest.mark.parametrize("failure", [Unavailable("down"), LoginRefused("expired")], ids=["down", "refused"])
def test_the_certificate_serves_to_its_end_while_logins_fail(pod, failure, caplog):
    pod.call()
    pod.failure = failure
    pod.call_until(HOUR - 3)
    assert 18 < len(pod.attempts) < 80
    assert len(caplog.messages) == 1
    pod.now = HOUR
    with pytest.raises(type(failure)):
        pod.call()
    pod.failure = None
    pod.now = pod.now + 10
    assert pod.call() < 0.01
    assert pod.credentials.renewed(pod.now)


def test_an_idle_client_logs_in_at_its_next_call(pod):
    pod.call()
    pod.now = 5 * HOUR
    assert 0 < pod.call() < 0.01
    assert (len(pod.attempts), pod.credentials.renewed(pod.now)) == (2, True)


def test_the_first_login_backs_off_within_the_deadline(pod):
    pod.failure = Unavailable("full")
    with pytest.raises(Unavailable, match="cannot log in: full") as raised:
        pod.call(60)
    assert 55 <= pod.now <= 60
    assert raised.value.retry_after > 0
    for count, gap in enumerate(pod.gaps):
        limit = min(5, 0.25 * 2**count)
        assert limit / 2 <= gap <= limit + 1e-6


def test_the_delay_that_a_node_asks_for_is_kept(pod):
    pod.failure = Unavailable("full", retry_after=4)
    with pytest.raises(Unavailable):
        pod.call(30)
    assert min(pod.gaps) >= 4


def test_a_refusal_is_raised_at_once_and_not_repeated_for_each_call(pod):
    pod.failure = LoginRefused("wrong audience")
    while pod.now < 60:
        begun = pod.now
        with pytest.raises(LoginRefused, match="wrong audience"):
            pod.call()
        assert pod.now - begun < 0.01
        pod.now += 0.1
    assert 6 < len(pod.attempts) < 18


def test_certificates_that_are_all_refused_cause_no_flood_of_logins(pod):
    pod.call()
    assert pod.call(refused=pod.credentials.identity) < 0.01
    while pod.now < 60:
        pod.call(refused=pod.credentials.identity)
    assert len(pod.attempts) < 20


def test_a_refused_handshake_brings_the_renewal_forward(pod):
    pod.call()
    while pod.now < 600:
        pod.credentials._record_rejection()
        pod.call_until(pod.now + 1)
    assert pod.attempts[1] <= 7
    assert len(pod.attempts) < 10


def test_a_search_for_members_during_an_outage_causes_no_login_after_it(pod):
    pod.call()
    pod.call_until(60)
    pod.failure = Unavailable("down")
    pod.credentials.look_for_members()
    pod.call_until(70)
    pod.failure = None
    pod.call_until(600)
    assert len(pod.attempts) == 2


def test_short_waits_for_a_slow_login_do_not_poll_ever_anew(pod, monkeypatch):
    """A watch waits in steps of a quarter of a second."""
    monkeypatch.setattr(module, "start", lambda *_: True)
    with pytest.raises(Unavailable):
        pod.call(10)
    assert next(pod.credentials.log_in(pod.now, pod.now + 0.25)).seconds == 0.25


def test_an_attempt_that_hangs_is_given_up(pod, monkeypatch):
    monkeypatch.setattr(module, "start", lambda *_: True)
    with pytest.raises(Unavailable, match="in time"):
        pod.call()
    monkeypatch.setattr(module, "start", lambda *_: False)
    pod.now += 120
    assert pod.call() < 1
