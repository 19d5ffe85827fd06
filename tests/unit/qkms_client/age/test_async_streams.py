"""A call that returns has written everything, also to a stream whose methods must be awaited."""

import asyncio
import io
import itertools
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import aiofiles
import anyio
import pytest
from aiohttp import ClientSession, web

from qkms_client import AsyncClient
from qkms_client.age.payload import CHUNK
from qkms_client.aio.runner import MAX_THREADS
from qkms_client.backups.backup_file import make_seekable
from sdk_rigs.age_files import opened, sealed

pytestmark = pytest.mark.node

PLAIN = os.urandom(3 * CHUNK + 5)


@pytest.fixture
async def akms(server, kms):
    async with AsyncClient(server.profile("backups")) as client:
        yield client


async def open_with_aiofiles(path, mode):
    return aiofiles.open(path, mode)


@pytest.mark.parametrize("open_file", [open_with_aiofiles, anyio.open_file])
@pytest.mark.parametrize("armor", [False, True])
async def test_files_of_other_libraries_get_everything(akms, key, tmp_path, open_file, armor):
    sizes = []

    async def done(size):
        sizes.append(size)

    async def convert(call, source, target):
        async with (
            await open_file(tmp_path / source, "rb") as read,
            await open_file(tmp_path / target, "wb") as write,
        ):
            await call(read, write)

    (tmp_path / "plain").write_bytes(PLAIN)
    await convert(lambda *files: akms.seal_file(key, *files, armor=armor, done=done), "plain", "first")
    await akms.rotate_key(key)
    await convert(lambda *files: akms.rewrap_file(key, *files), "first", "second")
    await convert(akms.open_file, "second", "result")
    assert (tmp_path / "result").read_bytes() == PLAIN
    assert sum(sizes) == len(PLAIN)


async def test_a_web_service_streams_a_request_into_its_response(akms, kms):
    async def encrypt(request):
        response = web.StreamResponse()
        await response.prepare(request)
        await akms.seal_file("backups", request.content, response)
        return response

    app = web.Application()
    app.router.add_post("/", encrypt)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        url = f"http://127.0.0.1:{runner.addresses[0][1]}/"
        async with ClientSession() as session, session.post(url, data=io.BytesIO(PLAIN)) as response:
            assert opened(kms, await response.read()) == PLAIN
    finally:
        await runner.cleanup()


async def test_the_pipe_of_a_subprocess_gets_everything(akms, kms):
    pipe = asyncio.subprocess.PIPE
    count = "import sys; print(len(sys.stdin.buffer.read()))"
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", count, stdin=pipe, stdout=pipe)
    await akms.open_file(io.BytesIO(sealed(kms, PLAIN * 8)), process.stdin)
    process.stdin.close()
    assert int(await process.stdout.read()) == 8 * len(PLAIN)
    await process.wait()


async def test_calls_do_not_wait_for_the_threads_that_their_streams_need(akms, kms, tmp_path):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))

    async def seal(path):
        async with aiofiles.open(path, "wb") as target:
            await akms.seal_file("backups", io.BytesIO(PLAIN), target)
        return opened(kms, path.read_bytes())

    assert await asyncio.gather(*(seal(tmp_path / str(number)) for number in range(3))) == [PLAIN] * 3


async def test_streams_that_wait_hold_up_no_other_call(akms, tmp_path):
    readers = [asyncio.StreamReader() for _ in range(MAX_THREADS + 1)]
    uploads = [asyncio.create_task(akms.seal_file("backups", each, io.BytesIO())) for each in readers]
    for reader, upload in zip(reversed(readers), reversed(uploads), strict=True):
        reader.feed_eof()
        await upload


@pytest.mark.parametrize("as_task", [False, True])
async def test_a_session_is_announced_by_a_coroutine_or_by_a_task_that_joins(server, akms, as_task):
    async with AsyncClient(server.profile("ledger")) as peer:
        joins = []

        def start_join(session_id):
            joins.append(asyncio.create_task(peer.join_session(session_id, initiator=akms.principal)))
            return joins[0]

        async def announce(session_id):
            start_join(session_id)

        session = await akms.open_session(peer.principal, announce=start_join if as_task else announce)
        assert session.fingerprint() == (await joins[0]).fingerprint()


async def test_a_cancelled_call_cancels_its_read_and_leaves_no_file(akms, tmp_path):
    reading = asyncio.Event()
    ended = asyncio.Event()

    class Silent:
        async def read(self, size):
            reading.set()
            try:
                await asyncio.Event().wait()
            finally:
                ended.set()

    call = asyncio.create_task(akms.seal_file("backups", Silent(), tmp_path / "x.age"))
    await reading.wait()
    call.cancel()
    await ended.wait()
    assert not (tmp_path / "x.age").exists()


async def test_a_backup_and_its_shares_reach_asynchronous_functions(server, tmp_path):
    kept = []
    parts = []

    async def keep(shares):
        kept.append(shares)

    async def write(data):
        parts.append(data)

    async with AsyncClient(server.profile("operator")) as operator:
        assert [await operator.init_recovery(3, 2, keep=keep)] == kept
        assert await operator.save_backup(write) == len(b"".join(parts))
        async with aiofiles.open(tmp_path / "backup", "wb") as target:
            size = await operator.save_backup(target.write)
        async with aiofiles.open(tmp_path / "backup", "rb") as source:
            with await operator._compute(make_seekable, source) as copy:
                assert copy.seek(0, io.SEEK_END) == size
        with pytest.raises(TypeError, match="progress must be a plain function"):
            await operator.init_recovery(3, 2, progress=write)
        with pytest.raises(TypeError, match="announce must be a plain function"):
            operator.wait_for_approvals(write)


def test_the_blocking_client_refuses_what_it_cannot_await(kms):
    class Target:
        async def write(self, data):
            pytest.fail("nothing awaits this")

    with pytest.raises(TypeError, match="write is asynchronous"):
        kms.seal_file("backups", io.BytesIO(PLAIN), Target())
    with pytest.raises(TypeError, match="write is asynchronous"):
        kms.save_backup(Target().write, passphrase=b"a long passphrase", argon2_memory_kib=65_536)


async def stream_body(data):
    """Yields chunks as a web framework does: of any size, and some of them empty."""
    for start, end in itertools.pairwise((0, 0, 1, 700, 700, 2 * CHUNK + 3, len(data), len(data))):
        await asyncio.sleep(0)
        yield data[start:end]


async def test_a_generator_is_a_source(akms, kms):
    encrypted, result = io.BytesIO(), io.BytesIO()
    await akms.seal_file("backups", stream_body(PLAIN), encrypted)
    await akms.open_file(stream_body(encrypted.getvalue()), result)
    assert result.getvalue() == PLAIN
    encrypted = io.BytesIO()
    kms.seal_file("backups", iter([PLAIN[:5], b"", bytearray(PLAIN[5:])]), encrypted)
    assert opened(kms, encrypted.getvalue()) == PLAIN


async def test_a_generator_that_fails_leaves_no_file(akms, tmp_path):
    async def disconnect():
        yield PLAIN
        raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        await akms.seal_file("backups", disconnect(), tmp_path / "upload.age")
    assert not (tmp_path / "upload.age").exists()


@pytest.mark.parametrize(
    ("source", "problem"),
    [
        (b"data", "not bytes"),
        (7, "not int"),
        ([b"a", None, b"b"], "must yield bytes, not NoneType"),
        (stream_body(PLAIN), "use AsyncClient"),
    ],
)
def test_an_unusable_source_is_named(kms, source, problem):
    with pytest.raises(TypeError, match=problem):
        kms.seal_file("backups", source, io.BytesIO())
