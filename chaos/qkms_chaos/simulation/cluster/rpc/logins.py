"""Lets the SDK log in over the simulated transport: an attempt is a task, not a thread with sockets."""

import asyncio
import time
from concurrent.futures import Future
from functools import partial
from typing import Any

import grpc.aio
from OpenSSL import crypto

from qkms.tls.node_identity import NoConnection, node_certificate
from qkms.v1 import enrol_pb2 as pb
from qkms_chaos.simulation.cluster.rpc.transport import Channel, Transport
from qkms_client import QkmsError
from qkms_client.transport.failures.status import error_of_call
from qkms_client.transport.identity.login import LoginCredentials
from qkms_client.transport.identity.login_attempt import Identity, Plan, ask_in_turn
from qkms_client.transport.identity.login_targets import Target

_NO_CHECK_TIME = 0x200000
"""X509_V_FLAG_NO_CHECK_TIME"""

_Outcome = Future[tuple[float, Identity | QkmsError]]


def install_logins(transport: Transport) -> None:
    """Takes effect until the run ends. Only the nodes then check expiry: OpenSSL has the real clock."""
    runtime = transport.runtime
    verify_chain = crypto.X509StoreContext
    tasks = set[asyncio.Task[None]]()

    def launch(login: LoginCredentials, plan: Plan, timeout_s: float, outcome: _Outcome) -> None:
        tasks.add(task := asyncio.create_task(_attempt(transport, login, plan, timeout_s, outcome)))
        task.add_done_callback(tasks.discard)

    def verify_without_time(store: crypto.X509Store, *certificates: Any) -> crypto.X509StoreContext:
        store.set_flags(_NO_CHECK_TIME)
        return verify_chain(store, *certificates)

    runtime.patch(LoginCredentials, "_launch", launch)
    runtime.patch(crypto, "X509StoreContext", verify_without_time)
    runtime.substitute(node_certificate, _refuse_connection)


async def _attempt(
    transport: Transport, login: LoginCredentials, plan: Plan, timeout_s: float, outcome: _Outcome
) -> None:
    steps = ask_in_turn(login._profile, plan, [(target, "") for target in plan.targets])
    call = partial(_call, transport, timeout_s)
    try:
        target, _, request = next(steps)
        while True:
            target, _, request = steps.send(await call(target, request))
    except StopIteration as done:
        outcome.set_result((time.monotonic(), done.value))
    except QkmsError as error:
        outcome.set_result((time.monotonic(), error))


async def _call(
    transport: Transport, timeout_s: float, target: Target, request: pb.LoginRequest
) -> pb.LoginResponse | QkmsError:
    method = Channel(transport, target.address, None).unary_unary(
        "/qkms.v1.EnrolService/Login", pb.LoginRequest.SerializeToString, pb.LoginResponse.FromString
    )
    try:
        response: pb.LoginResponse = await method(request, timeout=timeout_s)
    except grpc.aio.AioRpcError as error:
        return error_of_call(error)
    return response


def _refuse_connection(address: str, *_: object) -> str:
    """Every node signs by itself, so none should forward a login, which would open a real socket."""
    raise NoConnection(f"failed to connect to {address}: not simulated")
