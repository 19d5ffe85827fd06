"""One small service for uWSGI, uvicorn and Celery.

For each request, a worker encrypts and returns its process id, the node that served it, and the SHA-256 of the
certificate that it uses.
"""

import os
from hashlib import sha256

from qkms_client import AsyncClient, Client


def describe(kms, encrypted):
    certificate = sha256(kms._credentials._read_pem()[1]).hexdigest()
    return f"{os.getpid()} {encrypted.header.node_id} {certificate}"


def connect():
    kms = Client.from_profile()
    kms.get_key("data")  # before the fork
    return kms


def create_wsgi():
    kms = connect()

    def application(environ, start_response):
        body = describe(kms, kms.encrypt("data", b"")).encode()
        start_response("200 OK", [("Content-Length", str(len(body)))])
        return [body]

    return application


def create_asgi():
    kms = AsyncClient.from_profile()

    async def application(scope, receive, send):
        body = describe(kms, await kms.encrypt("data", b"")).encode()
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": body})

    return application


def create_celery(folder):
    """An application whose broker and results are files in `folder`.

    Its messages wait in `outbox` until the sender moves them, because a worker would crash on a half-written one.
    """
    from celery import Celery

    app = Celery(broker="filesystem://", backend=f"file://{folder}", set_as_current=False)
    places = {
        "data_folder_in": str(folder),
        "data_folder_out": f"{folder}/outbox",
        "control_folder": f"{folder}/control",
    }
    app.conf.broker_transport_options = {**places, "polling_interval": 0.05}
    app.conf.worker_enable_remote_control = False
    app.conf.worker_prefetch_multiplier = 0
    return app


if __name__ == "__main__":
    client = connect()
    celery = create_celery(os.environ["QUEUE"])

    @celery.task(name="encrypt")
    def encrypt():
        return describe(client, client.encrypt("data", b""))

    celery.worker_main(["worker", "--pool=prefork", "--concurrency=2", "--hostname=worker@localhost"])
