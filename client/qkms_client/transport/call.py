"""One logical call: tries nodes in turn until a result, a refusal or the deadline.

The request is built once, with its request_id, and sent unchanged in each
attempt. The first attempt starts at once. Between rounds the flow waits for the
nodes' back-off, but never longer than half of the remaining time.

One attempt ends early if the node takes much longer than usual, so a node that hangs
costs little. After as many timeouts as there are nodes, the time limit of an
attempt doubles: a request that is slow everywhere still completes. While some nodes
have not been asked, an attempt gets at most half of the remaining time.

A mutation that was refused without effect is not sent again if too little time is
left for a response: a timeout would turn a definite refusal into an unknown outcome.

A client that logs in does so within the call's time, and once more if a node no longer accepts its certificate.

A call that carries a secret goes only to the nodes that `home` selects.

Once a client has seen a history, it accepts nothing from an earlier one, unless the caller names the node.
"""

import logging
import random
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Generic, NoReturn

from google.protobuf.message import Message

from qkms.v1 import cluster_pb2, common_pb2
from qkms_client.codec.validation import check_size
from qkms_client.consistency import Consistency
from qkms_client.errors import (
    AnswerNotUnderstood,
    DeadlineExceeded,
    Overloaded,
    PermissionDenied,
    ProfileInvalid,
    QkmsError,
    RateLimited,
    Retryable,
    RevisionNotReached,
    RootNotReady,
    Unavailable,
)
from qkms_client.transport.directory import Directory
from qkms_client.transport.endpoint import Endpoint, read_endpoints
from qkms_client.transport.flow import Event, Flow, OpenStream, Pause, Race, Send
from qkms_client.transport.home import Home
from qkms_client.transport.latency import LatencyTracker
from qkms_client.transport.login import LoginCredentials
from qkms_client.transport.login_attempt import Identity
from qkms_client.transport.methods import Method, Request, Response, RevisionToken, method_of
from qkms_client.transport.outdated import OtherHistory, explain_earlier_history, unless_emptied, unless_outdated
from qkms_client.transport.retry import Verdict, build_outcome_unknown, build_unanswered, settles, verdict
from qkms_client.transport.routing import MAX_SLOWNESS, Router
from qkms_client.transport.status import (
    QUEUED,
    UNAUTHENTICATED,
    CertificateUnusable,
    NotSent,
    OutsideSite,
    Rejected,
)
from qkms_client.transport.upgrades import is_unimplemented, unless_too_old

log = logging.getLogger(__name__)

MIN_ATTEMPT_S = 0.02
MIN_RETRY_S = 0.5
"""Time left that justifies retrying a mutation without effect so far; at most a quarter of the call's time."""

CONNECT_SHARE = 1 / 3
"""Share of an attempt's time after which a node that accepts no connection is given up,"""
CONNECT_S = 0.5
"""but not before this time."""

_NO_RESPONSE = (Unavailable, DeadlineExceeded)
_BUSY = (Overloaded, RateLimited)


@dataclass
class Rules:
    """State that all calls of a client share. `timeout` and `attempt_timeout` are in seconds.

    `pace`: the latencies so far; None for calls that share a message, whose time says little about each.
    `directory`: None if the profile pins its endpoints. `login`: None if it has a certificate.
    """

    router: Router
    token: RevisionToken
    spread: random.Random
    timeout: float
    attempt_timeout: float
    pace: LatencyTracker | None = field(default_factory=LatencyTracker)
    directory: Directory | None = None
    login: LoginCredentials | None = None
    home: Home = field(default_factory=lambda: Home({}))

    def list_candidates(self, method: Method[Request, Response], now: float) -> Sequence[str]:
        """The nodes that may get a call now. Empty if it carries a secret that may go nowhere."""
        nodes = self.router.endpoints if method.name == "GetStatus" else self.router.list_candidates()
        if not (method.secret and self.home.restricts):
            return nodes
        return self.home.select((*nodes, *(self.directory.reserves if self.directory else ())), now)

    def is_witness(self, name: str) -> bool:
        """Whether the node under a name is known to be a witness, whose word on the cluster does not count."""
        return self.router.is_witness(name) or (self.directory is not None and self.directory.is_witness(name))

    def saw(self, endpoint: str, header: common_pb2.ResponseHeader) -> bool:
        """Records what a response says about the cluster. Returns False if it is from an earlier history."""
        if self.is_witness(endpoint):
            return True
        token = self.token
        directory = self.directory
        if header.node_id and header.revision < token.history:
            if directory is not None:
                directory.record_outdated(endpoint)
            return False
        if header.history > token.history:
            self._notice_history(header)
        token.saw(header.revision)
        self.home.record_responder(endpoint, header.node_id)
        if token.current is not None:
            token.current.add(endpoint)
        if directory is not None:
            directory.record_header(endpoint, header)
        if header.leader_id:
            self.router.record_leader(header.leader_id, header.term)
        return True

    def record_members(
        self, members: Sequence[cluster_pb2.Member], header: common_pb2.ResponseHeader, cluster_id: str = ""
    ) -> None:
        """Records the members in a status or a list of members, unless a witness has named them."""
        if self.is_witness(header.node_id) or any(one.witness and one.id == header.node_id for one in members):
            self.router.record_members({header.node_id: True})
            return
        self.router.record_members({member.id: member.witness for member in members})
        if self.directory is not None:
            recorded = (one for one in members if one.rpc_address)  # not those that are being removed
            found = {
                one.id: Endpoint(one.rpc_address, one.witness, one.holds_root, one.joined) for one in recorded
            }
            self.directory.record_members(found, header.revision, cluster_id)

    def record_status(self, response: cluster_pb2.GetStatusResponse) -> None:
        """Records the members in a status."""
        self.record_members(response.status.members, response.header, response.status.cluster_id)

    def record_endpoints(self, response: cluster_pb2.ListEndpointsResponse) -> None:
        """Records the members that a node of this cluster has named, unless it is a witness."""
        members = read_endpoints(response)
        revision = response.header.revision
        sender = response.header.node_id
        if self.is_witness(sender) or (sender in members and members[sender].witness):
            self.router.record_members({sender: True})
            return
        if self.directory is None:
            self.home.record_members(members, revision)
        else:
            self.directory.record_members(members, revision, response.cluster_id)

    def enter_history(self, history: int) -> None:
        """Forgets what the nodes were in the earlier histories: a name may now stand for another machine."""
        self.token.history = history
        self.router.forget_history()
        if self.token.current is not None:
            self.token.current.clear()
        if self.directory is not None:
            self.directory.forget_history()

    def _notice_history(self, header: common_pb2.ResponseHeader) -> None:
        self.enter_history(header.history)
        if 0 < self.token.revision < header.history:
            self.token.current = set()
            log.warning(
                "%s is in the new history %d, after a restore or continue-alone: changes up to revision %d, which "
                "this client has seen, may be lost; it drops its leased keys and continues",
                header.node_id,
                header.history,
                self.token.revision,
            )

    def failed(
        self, endpoint: str, now: float, error: QkmsError, *, begun: float | None = None, early: bool = False
    ) -> None:
        """Records that a node did not serve a call that began at `begun`, by default `now`.

        `early`: the node had less time than an attempt usually gets.
        """
        begun = now if begun is None else begun
        error.endpoint = endpoint
        if _is_from_witness(error):
            self.router.record_members({endpoint: True})
        if isinstance(error, RevisionNotReached) and not isinstance(error, OtherHistory):
            self.router.record_lag(endpoint, begun, now)
        elif verdict(error) is not Verdict.REFUSED and not early:
            spread = self.spread.random()
            self.router.record_failure(endpoint, begun, now, spread=spread, retry_after=error.retry_after)
            self.router.forget_leader(endpoint)
            if self.directory is not None and not isinstance(error, _NO_RESPONSE + _BUSY) and self.router.is_lost:
                self.directory.is_needed = True
        if isinstance(error, DeadlineExceeded):
            self.router.record_timeout(endpoint, begun, now)
        leader = error.metadata.get("leader", "")
        if leader and not self.is_witness(endpoint):
            self.router.record_leader(leader, 0)

    def served(
        self,
        endpoint: str,
        header: common_pb2.ResponseHeader,
        begun: float = 0.0,
        now: float = 0.0,
        slowness: float = 1.0,
    ) -> None:
        """Records the response to a call that began at `begun`, and how many times the usual time it took.

        A node that knows no leader counts as slow: it may have lost contact to the others, and soon refuse calls.
        """
        cut_off = bool(header.node_id) and not header.leader_known
        self.router.record_response(endpoint, begun, now, MAX_SLOWNESS if cut_off else slowness)
        self.saw(endpoint, header)


def call(
    rules: Rules,
    request: Request,
    response: type[Response],
    *,
    timeout: float | None = None,
    consistency: Consistency | None = None,
    only: str | None = None,
    hurried: bool = False,
    once: float = 0.0,
) -> Flow[Response]:
    """Makes one logical call, which returns a `response`; `only` pins it to a node. Raises QkmsError.

    `hurried`: raises NotSent early if that node accepts no connection.
    `once`: the request must not run twice. Its attempt gets this many seconds, and without a response the call
    raises OutcomeUnknown.

    A mutation without a definite response raises OutcomeUnknown if any of its attempts
    may have taken effect, whatever the last attempt returned.
    """
    method = method_of(request, response)
    _set_consistency(request, rules.token.consistency(consistency, method.fresh))
    now = (yield Pause(0)).time
    check_size(request)
    allowed = rules.timeout if timeout is None else timeout
    deadline = now + allowed
    if rules.login is not None:
        now = yield from log_in(rules, now, deadline)
    if only is not None:
        only, now = yield from locate(rules, only, now, allowed / 2)
    else:
        now = yield from race(rules, now, allowed / 4)
    attempts = _Call(rules, method, request, consistency, only, hurried, once, allowed, deadline, now)
    return (yield from attempts.run())


@dataclass(slots=True)
class _Attempt:
    """One attempt at one node. `is_shortened`: it gets less than the usual time, because others can be asked."""

    send: Send
    is_shortened: bool
    begun: float
    took: float = 0.0
    ended_early: bool = False
    """Whether it ran into the shortened time limit, which says little about the node."""


@dataclass(slots=True)
class _Call(Generic[Request, Response]):
    """The attempts of one call. The first fields are as in `call`; `allowed` is its time limit."""

    rules: Rules
    method: Method[Request, Response]
    request: Request
    consistency: Consistency | None
    only: str | None
    hurried: bool
    once: float
    allowed: float
    deadline: float
    now: float

    attempts: int = 0
    timeouts: int = 0
    slowest: float = 0.0
    is_unknown: bool = False
    """Whether an attempt at a mutation may have taken effect."""
    last: QkmsError | None = None
    reported: QkmsError | None = None
    """The error to raise in place of `last`: a node's response explains more than another node's silence."""
    refused: Identity | None = None
    """The login that a node did not accept."""
    nodes: int = field(init=False)
    fails_fast: bool = field(init=False)
    home: Home = field(init=False)
    """That of the present attempt: the profile may change while the call waits."""
    seen: RevisionToken = field(init=False)
    """Only what the client saw before the call: responses to concurrent calls may come in any order."""

    def __post_init__(self) -> None:
        self.nodes = len(self.rules.router.list_candidates()) if self.only is None else 1
        self.fails_fast = self.nodes > 1
        self.seen = RevisionToken(self.rules.token.revision)

    def run(self) -> Flow[Response]:
        """Tries nodes until one serves the call. Raises QkmsError."""
        rules = self.rules
        while not self.attempts or (yield from self._log_in_again()):
            identity = rules.login.identity if rules.login is not None else None
            among = yield from self._list_nodes()
            if not among:
                self.reported = OutsideSite(self.home.explain_refusal())
                break
            choice = rules.router.choose(self.now, mutation=self.method.mutation, among=among)
            if self.attempts and choice.wait > 0:
                self.now = (yield Pause(max(0.0, min(choice.wait, (self.deadline - self.now) / 2)))).time
            if not self._has_time():
                break
            attempt = self._plan(choice.endpoint, has_others=len(among) > 1)
            event = yield from self._send(attempt)
            if event is None:
                continue
            outcome = self._judge(attempt, event)
            if not isinstance(outcome, QkmsError):
                return outcome
            self._record_failure(attempt, outcome)
            if not self._may_retry(attempt, outcome, identity):
                break
        self._give_up()

    def _log_in_again(self) -> Flow[bool]:
        """Returns False if the client needs a new login, and gets none."""
        try:
            self.now = yield from log_in(self.rules, self.now, self.deadline, self.refused)
        except QkmsError as error:
            self.reported = error
            error.request_id = self.last.request_id if self.last else None
            if self.refused is not None:  # the certificate may be revoked, which is more than an outage
                error.metadata = {**error.metadata, UNAUTHENTICATED: "true"}
            return False
        return True

    def _list_nodes(self) -> Flow[Sequence[str]]:
        """Returns the nodes that may get the next attempt. A secret may need the sites of the members first."""
        rules = self.rules
        method = self.method
        only = self.only
        home = self.home = rules.home
        among = rules.list_candidates(method, self.now) if only is None else (only,)
        if not method.secret:
            return among
        if only is None and home.start_lookup(among, self.now):
            timeout = min(rules.attempt_timeout, (self.deadline - self.now) / 2)
            self.now = yield from _look_up_members(rules, timeout)
            among = rules.list_candidates(method, self.now)
        if not home.may_leave:
            self.nodes = len(among)
        elif home.site and only is None:
            self.nodes = max(self.nodes, len(among))
        return among

    def _has_time(self) -> bool:
        needed = MIN_ATTEMPT_S
        if self.attempts and self.method.mutation and not self.is_unknown:
            needed = max(needed, min(MIN_RETRY_S, self.allowed / 4), 2 * self.slowest)
        return self.deadline - self.now >= needed

    def _plan(self, endpoint: str, *, has_others: bool) -> _Attempt:
        """Sets the time limits of the next attempt."""
        rules = self.rules
        left = self.deadline - self.now
        share = left / 2 if self.attempts + 1 < self.nodes else left
        limit = min(share, rules.attempt_timeout * 2 ** (self.timeouts // self.nodes))
        is_hasty = self.fails_fast and has_others
        failover_timeout = rules.pace.failover_timeout(self.method) if rules.pace and is_hasty else limit
        connect = max(CONNECT_S, limit * CONNECT_SHARE) if self.nodes > 1 or self.hurried else limit
        send = Send(endpoint, self.method, self.request, self.once or min(limit, failover_timeout), connect)
        return _Attempt(send, is_shortened=failover_timeout < limit, begun=self.now)

    def _send(self, attempt: _Attempt) -> Flow[Event | None]:
        """Returns None, and counts no attempt, if the node turns out to be the wrong one for a secret."""
        rules = self.rules
        send = attempt.send
        is_named = self.only is not None
        # Nodes of the old history may run on, and would apply a mutation.
        current = rules.token.current if self.method.mutation and not is_named else None
        history = current is not None and send.endpoint not in current
        event = yield from _check_and_send(rules, send, self.now, history=history, is_named=is_named)
        if event is None:
            self.now = (yield Pause(0)).time
            return None
        self.attempts += 1
        self.now = event.time
        attempt.took = event.time - attempt.begun
        self.slowest = max(self.slowest, attempt.took)
        attempt.ended_early = attempt.is_shortened and isinstance(event.error, DeadlineExceeded)
        return event

    def _judge(self, attempt: _Attempt, event: Event) -> Response | QkmsError:
        """Returns the response, or why the attempt has failed. A response that goes back in time is a failure."""
        rules = self.rules
        method = self.method
        seen = self.seen
        endpoint = attempt.send.endpoint
        if event.error is not None:
            error = unless_outdated(
                event.error, seen.revision if self.consistency is None else rules.token.history
            )
            return unless_emptied(error, seen.revision) if self.only is None else error
        result = _response(event, method)
        header = _header(result)
        if rules.is_witness(endpoint):
            _attribute_to_witness(rules, endpoint, result)
        if method.name == "RestoreBackup" and header.history > rules.token.history:
            rules.enter_history(header.history)  # its caller begins the history, and needs no warning
        if self.only is None and header.revision < rules.token.history and not rules.saw(endpoint, header):
            self.is_unknown = self.is_unknown or method.mutation
            return explain_earlier_history(endpoint, rules.token.history)
        if seen.too_old(header.revision, self.consistency, method.fresh):
            return RevisionNotReached(
                f"{endpoint} responded from revision {header.revision}, "
                f"older than {seen.revision}, which this client has seen"
            )
        slowness = rules.pace.record(method, attempt.took) if rules.pace else 1.0
        rules.served(endpoint, header, attempt.begun, self.now, slowness)
        if method.secret:
            self.home.record_service(endpoint)
        return result

    def _record_failure(self, attempt: _Attempt, error: QkmsError) -> None:
        endpoint = attempt.send.endpoint
        early = attempt.ended_early
        self.last = error
        self.rules.failed(endpoint, self.now, error, begun=attempt.begun, early=early)
        if self.method.secret and not early:
            _record_outcome(self.home, endpoint, error, attempt.begun, self.now)
        error.request_id = getattr(self.request, "request_id", None) or None
        self.timeouts += _is_timeout(attempt, error) and not early
        self.fails_fast = self.fails_fast and not early
        if (not isinstance(error, _NO_RESPONSE) or isinstance(error, Rejected)) and not _is_from_witness(error):
            self.reported = error

    def _may_retry(self, attempt: _Attempt, error: QkmsError, identity: Identity | None) -> bool:
        """Raises the error if it settles the call. `identity`: the login with which the attempt was made."""
        name = self.method.name
        if isinstance(error, CertificateUnusable) or (self.nodes == 1 and _is_from_witness(error)):
            return False
        # The first refused connection may be that of a channel from before the node's restart.
        if self.hurried and isinstance(error, NotSent) and (_is_timeout(attempt, error) or self.attempts > 1):
            return False
        if identity is not None and self.refused is None and UNAUTHENTICATED in error.metadata:
            self.refused = identity
            self.reported = None
            return True
        if self.once and verdict(error) is Verdict.UNKNOWN:
            raise build_unanswered(name, error) from error
        if self.once and not isinstance(error, (NotSent, *_BUSY)):
            raise unless_too_old(error, name, self.request)
        match verdict(error):
            case Verdict.REFUSED:
                if self.is_unknown and not settles(error):
                    return False
                raise unless_too_old(error, name, self.request)
            case Verdict.UNKNOWN:
                self.is_unknown = self.is_unknown or self.method.mutation
            case Verdict.NOT_APPLIED:
                pass
        return True

    def _give_up(self) -> NoReturn:
        method = self.method
        home = self.rules.home
        final = self.reported or self.last or DeadlineExceeded("the time limit is too short for any attempt")
        if self.is_unknown:
            raise build_outcome_unknown(final.request_id or "", method.name, final) from final
        if method.secret and not home.may_leave and home.site and self.only is None and self.attempts:
            _explain_staying(final, home.site)
        raise unless_too_old(final, method.name, self.request)


def _is_timeout(attempt: _Attempt, error: QkmsError) -> bool:
    """Whether the attempt used up its time, for a response or for a connection."""
    waited = isinstance(error, NotSent) and attempt.took >= attempt.send.connect
    return waited or isinstance(error, DeadlineExceeded)


def _attribute_to_witness(rules: Rules, name: str, response: Message) -> None:
    """Keeps the response of a witness from passing for that of another node, or of a node that is none."""
    header = _header(response)
    if not rules.is_witness(header.node_id):
        header.node_id = name
    if isinstance(response, cluster_pb2.GetStatusResponse):
        status = response.status
        status.node_id = header.node_id
        own = next((one for one in status.members if one.id == status.node_id), None)
        (own or status.members.add(id=status.node_id)).witness = True


def _record_outcome(home: Home, name: str, error: QkmsError, begun: float, now: float) -> None:
    if verdict(error) is Verdict.REFUSED or isinstance(error, _BUSY) or QUEUED in error.metadata:
        home.record_service(name)
    else:
        home.record_failure(name, begun, now)


def _explain_staying(error: QkmsError, site: str) -> None:
    if isinstance(error, Retryable) and not isinstance(error, CertificateUnusable | OutsideSite):
        error.advice = f"only the site {site} was asked, because the profile has leave_site = false; retry"


def _look_up_members(rules: Rules, timeout: float) -> Flow[float]:
    """Returns the time."""
    with suppress(QkmsError):
        yield from fetch_endpoints(rules, timeout)
    return (yield Pause(0)).time


def log_in(rules: Rules, now: float, deadline: float, refused: Identity | None = None) -> Flow[float]:
    """Waits until the client has a valid certificate other than `refused`, and endpoints. Returns the time.

    Every flow that chooses a node needs it first. Raises QkmsError.
    """
    while (login := rules.login) is not None:
        now = yield from login.log_in(now, deadline, refused)
        if login is rules.login:  # the profile has not changed meanwhile
            login.update_directory()
            break
    return now


def ensure_login(rules: Rules, timeout: float | None) -> Flow[None]:
    """Like `log_in`, with the time limit of a call."""
    if rules.login is not None:
        now = (yield Pause(0)).time
        yield from log_in(rules, now, now + (rules.timeout if timeout is None else timeout))


def race(rules: Rules, now: float, timeout: float) -> Flow[float]:
    """Before the client's first connection, finds a node that accepts it. Returns the time."""
    directory = rules.directory
    if directory is None or len(rivals := directory.start_race()) < 2:
        return now
    event = yield Race(rivals, min(timeout, max(CONNECT_S, rules.attempt_timeout * CONNECT_SHARE)))
    directory.record_winner(event.endpoint)
    return event.time


def locate(rules: Rules, node: str, now: float, timeout: float) -> Flow[tuple[str, float]]:
    """Returns the name under which to call a node, and the time. Raises ProfileInvalid for an unknown node."""
    directory = rules.directory
    if directory is None:
        return node, now
    if name := directory.find(node):
        return name, now
    problem = ""
    try:
        yield from learn_members(rules, timeout)
    except QkmsError as error:
        problem = f", and no node named the other members: {error}"
    if name := directory.find(node):
        return name, (yield Pause(0)).time
    raise ProfileInvalid(f"endpoints: {node} is not among {', '.join(directory.list_names())}{problem}")


def learn_members(rules: Rules, timeout: float | None) -> Flow[None]:
    """Like `fetch_endpoints`, but also from nodes before 0.2.0, if the caller may read their status."""
    try:
        yield from fetch_endpoints(rules, timeout)
    except QkmsError as error:
        if not (is_unimplemented(error) or isinstance(error, PermissionDenied)):
            raise
        found = yield from call(
            rules, cluster_pb2.GetStatusRequest(), cluster_pb2.GetStatusResponse, timeout=timeout
        )
        rules.record_status(found)


def fetch_endpoints(rules: Rules, timeout: float | None) -> Flow[None]:
    """Asks any node for the members. Raises QkmsError."""
    request = cluster_pb2.ListEndpointsRequest()
    response = yield from call(rules, request, cluster_pb2.ListEndpointsResponse, timeout=timeout)
    rules.record_endpoints(response)


def _must_check(rules: Rules, step: Send | OpenStream) -> bool:
    if step.method.secret and rules.home.must_ask(step.endpoint):
        return True
    return rules.directory is not None and not rules.directory.is_confirmed(step.endpoint)


def _check_node(
    rules: Rules, step: Send | OpenStream, timeout: float, connect: float, *, history: bool = False
) -> Flow[Event]:
    """The event has an error unless the node names the right cluster and, with `history`, is in the new one.

    The client also learns who the node is, and the sites.
    """
    name = step.endpoint
    home = rules.home
    request = cluster_pb2.ListEndpointsRequest()
    event = yield Send(name, method_of(request, cluster_pb2.ListEndpointsResponse), request, timeout, connect)
    error = event.error
    response = event.response
    if isinstance(error, NotSent | Overloaded | RateLimited):
        return event
    if error is not None and step.method.secret and not home.may_leave:
        if isinstance(error, PermissionDenied):
            return event
        return Event(
            event.time, error=NotSent(home.explain_refusal() if is_unimplemented(error) else error.message)
        )
    # A witness names no members. Its certificate has proved its id.
    is_witness = rules.is_witness(name) and isinstance(error, RootNotReady)
    if error is not None and not (
        is_witness or isinstance(error, PermissionDenied) or (is_unimplemented(error) and not history)
    ):
        return Event(event.time, error=NotSent(error.message))
    cluster_id = response.cluster_id if isinstance(response, cluster_pb2.ListEndpointsResponse) else ""
    if rules.directory is not None and not rules.directory.confirm(name, cluster_id):
        problem = f"a node of the cluster {cluster_id} has the address of {name}; correct it in the profile"
        return Event(event.time, error=Rejected(problem))
    if history and response is not None and not rules.saw(name, _header(response)):
        return Event(event.time, error=explain_earlier_history(name, rules.token.history))
    if isinstance(response, cluster_pb2.ListEndpointsResponse):
        home.record_responder(name, response.header.node_id)
        rules.record_endpoints(response)
    if response is not None or home.may_leave:
        home.record_asked(name)
    return Event(event.time)


def open_stream(rules: Rules, step: OpenStream) -> Flow[Event]:
    """Opens a stream; at a member that the profile lacks, only once it has named the right cluster."""
    if _must_check(rules, step):
        event = yield from _check_node(rules, step, rules.attempt_timeout, rules.attempt_timeout)
        if event.error is not None:
            return event
    if step.method.secret and rules.home.restricts:
        now = (yield Pause(0)).time
        if not rules.home.may_leave and not rules.home.contains(step.endpoint):
            return Event(now, error=OutsideSite(rules.home.explain_refusal(step.endpoint)))
        step = replace(step, metadata=rules.home.start_call(step.endpoint, now))
    return (yield step)


def _check_and_send(rules: Rules, send: Send, now: float, *, history: bool, is_named: bool) -> Flow[Event | None]:
    """Returns None, and sends nothing, if the node turns out to be the wrong one for a secret.

    `is_named`: the caller has chosen the node.
    """
    if history or _must_check(rules, send):
        event = yield from _check_node(rules, send, send.timeout, send.connect, history=history)
        if event.error is not None:
            return event
        if not is_named and send.method.secret and send.endpoint not in rules.list_candidates(send.method, now):
            return None
        send = replace(send, timeout=max(MIN_ATTEMPT_S, send.timeout - (event.time - now)))
        now = event.time
    if send.method.secret and (home := rules.home).restricts:
        if not home.may_leave and (home.must_ask(send.endpoint) or not home.contains(send.endpoint)):
            if is_named and not home.must_ask(send.endpoint):
                return Event(now, error=ProfileInvalid(home.explain_refusal(send.endpoint)))
            return None
        if metadata := home.start_call(send.endpoint, now):
            send = replace(send, metadata=metadata)
    return (yield send)


def _is_from_witness(error: QkmsError) -> bool:
    """Whether a node refused because it is a witness, which says nothing about the cluster."""
    return error.metadata.get("witness") == "true"


def _set_consistency(request: Message, consistency: Consistency | None) -> None:
    if consistency is not None:
        request.MergeFrom(type(request)(consistency=consistency.message()))


def _response(event: Event, method: Method[Request, Response]) -> Response:
    if not isinstance(event.response, method.response):
        raise AnswerNotUnderstood(f"the response to {method.name} is a {type(event.response).__name__}")
    return event.response


def _header(response: Message) -> common_pb2.ResponseHeader:
    header = getattr(response, "header", None)
    return header if isinstance(header, common_pb2.ResponseHeader) else common_pb2.ResponseHeader()
