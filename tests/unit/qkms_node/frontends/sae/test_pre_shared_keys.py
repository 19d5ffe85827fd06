"""Encryptors with a pre-shared key instead of a certificate, played by `openssl s_client`."""

import asyncio
import base64
import json
from functools import partial
from subprocess import PIPE

import pytest
from OpenSSL import SSL

from protocols.sae_node import PAIRS, A, B, http, serving
from qkms.crypto import der
from qkms.pki.development import DevelopmentPki, Identity
from qkms.tls import Context, Session, TlsFilesError, server_context
from qkms.tls.psk import build_psk_context, read_psks
from qkms_dev.cluster.waits import patient
from qkms_node.config.sections import Rule

pytestmark = [pytest.mark.node, pytest.mark.slow]

KEY = bytes(range(100, 132)).hex()
ROUTERS = Rule(principals=(f"external:psk/{A}",), actions=("northbound.*",), keys=(f"saePairs/{A}/{B}",))
EVERYBODY = Rule(principals=("*",), actions=("*",), keys=("*",))
DRAW = f"/key?remoteSystemID={B}"
SUITES = ["ECDHE-PSK-AES256-CBC-SHA384", "ECDHE-PSK-CHACHA20-POLY1305"]


def write(path, text):
    path.touch(0o600)
    path.write_text(text)
    return path


async def connect(served, *options, identity=A, key=KEY):
    address = served.skip_url.removeprefix("https://")
    command = "openssl", "s_client", "-quiet", "-connect", address, "-psk_identity", identity, "-psk", key
    return await asyncio.create_subprocess_exec(*command, *map(str, options), stdin=PIPE, stdout=PIPE, stderr=PIPE)


async def get(served, path, *options, **credential):
    """Status and body; None if the handshake fails."""
    client = await connect(served, *options, **credential)
    request = f"GET {path} HTTP/1.1\r\nHost: kp\r\nConnection: close\r\n\r\n"
    output, _ = await asyncio.wait_for(client.communicate(request.encode()), patient(10))
    head, _, body = output.partition(b"\r\n\r\n")
    return (int(head.split()[1]), json.loads(body or "{}")) if output else None


async def test_a_router_with_a_pre_shared_key_shares_keys_with_one_that_has_a_certificate(tmp_path):
    file = write(tmp_path / "psks.txt", f"# routers\r\n{A}:{KEY.upper()}\r\n")
    async with serving(tmp_path, (ROUTERS, PAIRS), psk_file=file) as served, http(served.b) as peer:
        for options in (["-tls1_3"], *(["-tls1_2", "-cipher", suite] for suite in SUITES)):
            status, drawn = await get(served, DRAW, *options)
            assert status == 200, options
            collected = await peer.get(f"{served.skip_url}/key/{drawn['keyId']}?remoteSystemID={A}")
            assert collected.json() == drawn
        assert await get(served, DRAW, "-tls1_2", "-cipher", "PSK-AES256-GCM-SHA384") is None  # no forward secrecy
        audit = b"".join(path.read_bytes() for path in (served.node.config.node.data_dir / "audit").glob("calls*"))
        assert f"psks/{A}".encode() in audit


def use_sha384(path, key):
    """Options with a key for SHA-384, which `s_client` takes only as a session: version, suite, id and key."""
    numbers = der.tlv(der.INTEGER, b"\x01") + der.tlv(der.INTEGER, b"\x03\x04")
    octets = b"".join(der.tlv(der.OCTET_STRING, one) for one in (b"\x13\x02", b"", bytes.fromhex(key)))
    text = base64.encodebytes(der.tlv(der.SEQUENCE, numbers + octets)).decode()
    write(path, f"-----BEGIN SSL SESSION PARAMETERS-----\n{text}-----END SSL SESSION PARAMETERS-----\n")
    return "-tls1_3", "-psk_session", path


async def test_tls_1_3_follows_the_hash_of_the_key(tmp_path):
    file = write(tmp_path / "psks.txt", f"{A}:{KEY}\n")
    right, wrong = use_sha384(tmp_path / "right", KEY), use_sha384(tmp_path / "wrong", "00" * 32)
    required = "-ciphersuites", "TLS_AES_256_GCM_SHA384"
    without_chacha = "-tls1_3", "-ciphersuites", "TLS_AES_256_GCM_SHA384:TLS_AES_128_GCM_SHA256"
    async with serving(tmp_path, (ROUTERS,), psk_file=file) as served:
        for options in ((*right, *required), right, without_chacha):
            status, capabilities = await get(served, "/capabilities", *options)
            assert (status, capabilities["localSystemID"]) == (200, A)
        assert await get(served, DRAW, *wrong, *required, key="00" * 32) is None
        assert await get(served, DRAW, *right, *required, identity=B) is None


@pytest.mark.parametrize("suite", ["DHE-PSK-AES256-CBC-SHA384", "DHE-PSK-AES256-CBC-SHA"])
def test_the_suites_that_skip_names_work(tmp_path, suite):
    """With the OpenSSL of `cryptography`, because that of the system may lack them."""

    @SSL._ffi.callback("unsigned int(SSL *, const char *, char *, unsigned int, unsigned char *, unsigned int)")
    def give_key(_ssl, _hint, identity, _room, key, _key_room):
        SSL._ffi.memmove(identity, b"router\0", 7)
        SSL._ffi.memmove(key, bytes.fromhex(KEY), 32)
        return 32

    own = SSL.Context(SSL.TLS_METHOD)
    own.set_max_proto_version(SSL.TLS1_2_VERSION)
    own.set_cipher_list(suite.encode())
    SSL._lib.SSL_CTX_set_psk_client_callback(own._context, give_key)
    files = DevelopmentPki(tmp_path).issue(Identity("node", "node-1"))
    build = partial(server_context, [files.ca], files.certificate, files.private_key)
    context = build_psk_context(build, {"router": bytes.fromhex(KEY)}, legacy_ciphers=False)
    client, server = Session(Context(own, server_side=False)), Session(context)
    for _ in range(3):
        client.receive(server.drain())
        server.receive(client.drain())
    assert (server.receive(client.send(b"GET")), server.cipher, server.psk_identity) == (b"GET", suite, "router")
    assert server.group in ("none", "ffdhe2048")  # the listener counts it


def test_legacy_ciphers_add_no_suite_that_a_leaked_key_decrypts(tmp_path):
    files = DevelopmentPki(tmp_path).issue(Identity("node", "node-1"))
    build = partial(server_context, [files.ca], files.certificate, files.private_key, legacy_ciphers=True)
    context = build_psk_context(build, {}, legacy_ciphers=True)
    suites = Session(context).offered_ciphers
    assert {"AES128-SHA", "DHE-PSK-AES128-CBC-SHA"} <= set(suites)
    assert [name for name in suites if "PSK" in name and "DHE-PSK" not in name] == []


@pytest.mark.parametrize("version", ["-tls1_2", "-tls1_3"])
async def test_only_the_right_key_of_a_known_encryptor_with_a_rule_is_served(tmp_path, version):
    file = write(tmp_path / "psks.txt", f"{A}:{KEY}\nstranger:{KEY}\n")
    async with serving(tmp_path, (EVERYBODY,), psk_file=file) as served:
        assert await get(served, DRAW, version, key="00" * 32) is None
        assert await get(served, DRAW, version, identity=B) is None
        assert (await get(served, "/capabilities", version, identity="stranger"))[0] == 401
        assert (await get(served, DRAW, version))[0] == 400  # `*` allows no external principal
        _, capabilities = await get(served, "/capabilities", version)
        assert (capabilities["localSystemID"], capabilities["remoteSystemID"]) == (A, [A])


async def test_a_certificate_cannot_borrow_the_identity_of_a_pre_shared_key(tmp_path):
    file = write(tmp_path / "psks.txt", f"{A}:{KEY}\n")
    async with serving(tmp_path, (ROUTERS,), psk_file=file) as served:
        # The server looks the identity up, and then passes it over because the suite has another hash.
        files = served.b.files
        suites = "TLS_AES_256_GCM_SHA384:TLS_AES_128_CCM_SHA256"
        options = "-tls1_3", "-ciphersuites", suites, "-cert", files.certificate, "-key", files.private_key
        _, capabilities = await get(served, "/capabilities", *options, key="00" * 32)
        assert (capabilities["localSystemID"], capabilities["remoteSystemID"]) == (B, [B])  # it has no peer


@pytest.mark.parametrize("withdraw", [lambda file: write(file, f"{A}:{'11' * 32}\n"), lambda file: file.unlink()])
async def test_a_withdrawn_key_loses_its_connections(tmp_path, withdraw):
    file = write(tmp_path / "psks.txt", f"# the first key\n{A}:{KEY}\n")
    async with serving(tmp_path, (ROUTERS,), psk_file=file) as served:
        client = await connect(served)
        client.stdin.write(b"GET /capabilities HTTP/1.1\r\nHost: kp\r\n\r\n")
        assert b" 200" in await asyncio.wait_for(client.stdout.readline(), patient(10))
        withdraw(file)
        await asyncio.wait_for(client.communicate(), patient(10))
        assert await get(served, DRAW) is None


@pytest.mark.parametrize("text", [f"{KEY}\n", f"a:{KEY[:30]}\n", f"a:{KEY}x\n", f"a:{KEY}\na:{KEY}\n"])
def test_a_damaged_file_is_refused_without_quoting_it(tmp_path, text):
    with pytest.raises(TlsFilesError, match=r"line \d") as refused:
        read_psks(write(tmp_path / "psks.txt", text))
    assert KEY[:30] not in str(refused.value)


def test_a_file_that_others_can_read_is_refused(tmp_path):
    file = write(tmp_path / "psks.txt", f"a:{KEY}\n")
    file.chmod(0o644)
    with pytest.raises(TlsFilesError, match="0600"):
        read_psks(file)
