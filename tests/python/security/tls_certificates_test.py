"""Bad certificates, reloading, revocation and `paramo certs`."""

import json
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import numpy as np
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from support.tls import (
    CLIENT, SERVER, TlsCluster, channel, cli, pem_files, probe,
    read_certificate, sign)
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

PROCESSES = ["coordinator", "server-1"]
ONE = np.ones((1, 1), np.float32)
# Root reads files regardless of their mode unless it drops these capabilities.
UNPRIVILEGED = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"]

# What `paramo certs describe` says about each kind of bad certificate.
FAULTS = {
    "expired": "has expired", "early": "not yet valid",
    "self-signed": "self-signed", "wrong-ca": "local issuer",
    "wrong-san": "DNS name paramo-node", "server-only": "purpose",
    "no-role": "role must be", "empty-prefix": "last part is empty",
    "revoked": "revoked"}


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    """A cluster with a TLS directory named after each fault."""
    with TlsCluster(tmp_path_factory.mktemp("tls"), "--log-level=debug",
                    wrapper=UNPRIVILEGED * (os.geteuid() == 0)) as secure:
        certs, ca = secure.certs, secure.ca
        cli("certs", "init", secure.root / "other")
        sign(certs / "expired", ca, "node", days=(-2, -1))
        sign(certs / "early", ca, "node", days=(1, 2))
        sign(certs / "self-signed", ca, "node", self_signed=True)
        shutil.copy(ca / "ca.crt",
                    sign(certs / "wrong-ca", secure.root / "other/ca", "node"))
        sign(certs / "wrong-san", ca, "node", dns="localhost")
        sign(certs / "server-only", ca, "node", usages=[SERVER])
        sign(certs / "client-only", ca, "node", usages=[CLIENT])
        sign(certs / "no-role", ca, "paramo-node")
        sign(certs / "empty-prefix", ca, "admin:x:")
        cli("certs", "revoke", sign(certs / "revoked", ca, "node"), "--ca", ca)
        for name in ("node", "admin", "revoked"):
            shutil.copy(ca / "ca.crl", certs / name)
        secure.start()
        yield secure


def s_client(secure, *flags, identity="admin", process="coordinator"):
    """Returns what openssl printed, or "" if the handshake failed."""
    if identity:
        flags += ("-cert", secure.certs / identity / "tls.crt",
                  "-key", secure.certs / identity / "tls.key")
    done = subprocess.run(
        ["openssl", "s_client", "-connect", secure.address_of(process),
         "-alpn", "h2", "-CAfile", secure.node / "ca.crt", "-noservername",
         "-verify_return_error", "-verify_hostname", "paramo-node", *flags],
        input=b"", capture_output=True, timeout=TIMEOUT, check=False)
    return done.stdout.decode("latin1") if done.returncode == 0 else ""


def health(secure, identity, process="coordinator"):
    with secure.channel(identity, process) as connection:
        return probe(connection)[0]


def test_only_strong_handshakes_with_a_certificate_succeed(secure):
    assert "TLSv1.3" in s_client(secure)
    assert "GCM" in s_client(secure, "-tls1_2")
    assert not s_client(secure, "-tls1_2", identity=None)
    for version in ("-tls1", "-tls1_1"):
        assert not s_client(secure, version, "-cipher", "ALL:@SECLEVEL=0")
    assert not s_client(secure, "-tls1_2", "-cipher",
                        "ALL:eNULL:!AESGCM:!CHACHA20:@SECLEVEL=0")
    sign(secure.certs / "weak", secure.ca, "admin",
         key=rsa.generate_private_key(65537, 1024))
    assert not s_client(secure, "-tls1_2", "-cipher", "ALL:@SECLEVEL=0",
                        identity="weak")
    for cause in ("unsupported protocol", "no shared cipher",
                  "did not return a certificate", "verify failed"):
        wait_until(lambda cause=cause: cause in secure.output("coordinator"))


@pytest.mark.parametrize("fault", FAULTS)
def test_a_bad_client_certificate_is_refused(secure, fault):
    for process in PROCESSES:
        assert health(secure, fault, process) == "UNAVAILABLE"
        assert health(secure, "admin", process) == "OK"
    assert FAULTS[fault] in cli("certs", "describe", secure.certs / fault,
                                check=False)


def test_a_client_accepts_only_a_valid_node(secure):
    def reaches(identity):
        _, key, chain = pem_files(secure.tls_dir(identity))
        server = grpc.server(pool)
        port = server.add_secure_port(
            "127.0.0.1:0", grpc.ssl_server_credentials([(key, chain)]))
        server.start()
        error = cli("table", "list", f"--address=127.0.0.1:{port}",
                    f"--tls-dir={secure.certs}/admin",
                    f"--timeout={TIMEOUT if identity == 'node' else 1}s",
                    check=False)
        server.stop(0).wait()
        return "none of the addresses is a coordinator" in error

    with ThreadPoolExecutor(6) as pool:
        assert reaches("node")
        assert not any(pool.map(reaches, [*FAULTS, "client-only", "admin:x"]))


def test_a_client_without_tls_is_told_what_to_set(secure):
    wait_until(lambda: "set --tls-dir" in cli(
        "status", f"--address={secure.address}", "--timeout=300ms",
        check=False))


def test_a_coordinator_needs_a_node_certificate(secure, tmp_path):
    done = subprocess.run(
        [binary("paramo-coordinator"), "--listen=127.0.0.1:0",
         f"--data-dir={tmp_path}", f"--tls-dir={secure.certs}/admin"],
        capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert done.returncode == 1 and "with the role node" in done.stderr


def test_rsa_keys_and_intermediate_authorities_work(secure, tmp_path):
    middle = sign(tmp_path / "middle", secure.ca, "middle", is_ca=True)
    out = sign(secure.certs / "chained", middle, "reader",
               key=rsa.generate_private_key(65537, 2048))
    with open(out / "tls.crt", "a") as chain:
        chain.write((middle / "ca.crt").read_text())
    shutil.copy(secure.ca / "ca.crt", out)
    with secure.connect("chained") as reader:
        assert reader.shards == 4


def test_a_broken_directory_keeps_the_old_pair(secure, tmp_path):
    shutil.copytree(secure.node, tmp_path / "good")
    certificate, key = secure.node / "tls.crt", secure.node / "tls.key"
    old = certificate.read_text()

    def failing():
        return secure.metric("server-1", "paramo_tls_reload_failing")

    # Each fault is reported ahead of those before it.
    for damage, cause in [
            (lambda: shutil.copy(secure.certs / "admin/tls.key", key),
             "does not match"),
            (lambda: key.write_text(""), "tls.key is empty"),
            (lambda: certificate.write_text(old[:300]), "tls.crt is empty, tr"),
            (lambda: key.chmod(0), "Permission denied"),
            (key.unlink, "No such file")]:
        damage()
        wait_until(lambda cause=cause: cause in secure.output("server-1"))
        wait_until(failing)
        assert old in s_client(secure, process="server-1")
        assert health(secure, "admin", "server-1") == "OK"
    shutil.copytree(tmp_path / "good", secure.node, dirs_exist_ok=True)
    wait_until(lambda: not failing(), 0.1)


def test_revocation_ends_open_connections_and_renewal_resumes(secure):
    with (secure.connect("trainer:eve") as eve,
          secure.channel("trainer:eve") as connection):
        table = eve.table("revoked", dim=1, rule=paramo.SGD(lr=1))
        table.push([1], ONE)
        assert probe(connection)[0] == "OK"
        cli("certs", "revoke", secure.certs / "trainer:eve", "--ca", secure.ca)
        shutil.copy(secure.ca / "ca.crl", secure.node)
        wait_until(lambda: probe(connection)[0] == "UNAUTHENTICATED", 0.1)
        with pytest.raises((paramo.DeadlineExceeded, paramo.Unavailable)):
            wait_until(lambda: table.pull([1], deadline=0.5) is None, 0.1)
        sign(secure.certs / "trainer:eve", secure.ca, "trainer:eve")
        table.push([1], ONE)
        assert table.pull([1]) == -2
        assert eve.tables()


def test_the_authority_rotates_without_a_failed_push(tmp_path):
    with TlsCluster(tmp_path) as secure:
        secure.start()
        new = tmp_path / "new"
        cli("certs", "init", new, "--days=30")
        shutil.copytree(secure.certs / "trainer", tmp_path / "old")
        roles = ("node", "admin", "trainer")
        directories = [secure.certs / role for role in roles]
        for directory in (*directories, tmp_path / "old"):
            cli("certs", "trust", directory, "--ca", new / "ca")
        cli("certs", "trust", new / "admin", "--ca", secure.ca)
        with secure.connect("trainer") as trainer:
            table = trainer.table("t", dim=1, rule=paramo.SGD(lr=1))
            pushes = []

            def push_until(condition):
                wait_until(lambda: pushes.append(table.push([1], ONE))
                           or all(map(condition, PROCESSES)), 0.2)

            def accepts(process, directory):
                with channel(secure.address_of(process), directory) as one:
                    return probe(one)[0] == "OK"

            push_until(lambda process: accepts(process, new / "admin"))
            for role in roles:
                cli("certs", "issue", secure.certs / role, "--ca", new / "ca",
                    f"--role={role}", "--days=30")
            pem = (secure.node / "tls.crt").read_text()
            push_until(lambda process: pem in s_client(secure, process=process))
            assert all(accepts(one, tmp_path / "old") for one in PROCESSES)
            for directory in directories:
                cli("certs", "trust", directory, "--ca", new / "ca", "--only")
            push_until(lambda process: not accepts(process, tmp_path / "old"))
            trainer.table("after", dim=1).push([1], ONE)
            assert table.pull([1]) == -len(pushes)
        for process in PROCESSES:
            for file in ("tls.crt", "ca.crt"):
                certificate = read_certificate(secure.node / file)
                assert secure.metric(
                    process, "paramo_tls_certificate_expiry_timestamp_seconds"
                    f'{{file="{file}"}}'
                ) == certificate.not_valid_after_utc.timestamp()
        secure.stop()


def test_issued_certificates_pass_strict_verification(secure, tmp_path):
    issue = ["certs", "issue", tmp_path, "--ca", secure.ca, "--output=json"]
    [issued] = json.loads(cli(*issue, "--role=site", "--prefix=a."))
    assert issued["identity"] == "site::a."
    assert (tmp_path / "tls.key").stat().st_mode & 0o777 == 0o600
    subprocess.run(
        ["openssl", "verify", "-x509_strict", "-purpose", "sslclient",
         "-CAfile", "ca.crt", "-crl_check", "-CRLfile", "ca.crl", "tls.crt"],
        cwd=tmp_path, check=True)
    for flags, cause in [
            (["--role=admin"], "choose another directory"),
            (["--role=root"], "role must be"),
            (["--role=node", "--prefix=a"], "cannot have a prefix"),
            (["--role=site", "--prefix", ""], "last part is empty"),
            (["--role=site", "--name=a:b"], "colon"),
            (["--role=site", "--name=" + "a" * 60], "at most 64")]:
        assert cause in cli(*issue, *flags, check=False)
    assert "was not issued by" in cli("certs", "revoke", tmp_path, "--ca",
                                      secure.root / "other/ca", check=False)


def certs(*words):
    return json.loads(cli("certs", *words, "--output=json"))


def test_a_rotation_keeps_the_old_authoritys_revocations(tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    for root in (old, new):
        certs("init", root)
        certs("revoke", root / "reader", "--ca", root / "ca")
    node = old / "node"
    certs("trust", node, "--ca", old / "ca")
    before = pem_files(node)
    assert "first renew it" in cli("certs", "trust", node, "--ca", new / "ca",
                                   "--only", check=False)
    assert pem_files(node) == before

    for _ in range(2):
        [issued] = certs("issue", node, "--ca", new / "ca", "--role=node")
        assert issued["roots"] == 2
    assert sorted(path.read_text() for path in node.glob("*.crl")) == sorted(
        (root / "ca/ca.crl").read_text() for root in (old, new))
    assert certs("trust", node, "--ca", new / "ca", "--only")[0]["roots"] == 1

    (node / "ca.crt").write_text("damaged")
    assert certs("issue", node, "--ca", new / "ca", "--role=node")


def test_renewal_does_not_return_to_a_replaced_authority(tmp_path):
    root, new = tmp_path / "certs", tmp_path / "new"
    certs("init", new)
    # A CA from yesterday, because validity periods count whole seconds.
    root.mkdir()
    sign(root / "ca", new / "ca", "old", self_signed=True, is_ca=True)
    certs("init", root)
    ads = root / "ads"
    certs("issue", ads, "--ca", root / "ca", "--role=trainer", "--name=ctr",
          "--prefix=ads.")
    roles = {root / role: role
             for role in ("reader", "trainer", "admin", "node")}
    for directory, role in (roles | {ads: "trainer"}).items():
        certs("trust", directory, "--ca", new / "ca")
        [issued] = certs("issue", directory, "--ca", new / "ca", "--role", role)
        certs("trust", directory, "--ca", new / "ca", "--only")
        before = pem_files(root / "node")
        assert "put the current one at" in cli("certs", "init", root,
                                               check=False)
        assert pem_files(root / "node") == before
    assert issued["identity"] == "trainer:ctr:ads."
    issue = ["certs", "issue", ads, "--role=trainer", "--ca"]
    assert "certificate of trainer:ctr:ads., not of trainer:ctr;" in cli(
        *issue, new / "ca", "--name=ctr", check=False)
    assert "a CA that is newer" in cli(*issue, root / "ca", check=False)

    (root / "ca").rename(tmp_path / "old-ca")
    assert "put the current one at" in cli("certs", "init", root, check=False)
    assert not (root / "ca").exists()
    (new / "ca").rename(root / "ca")
    assert [one["roots"] for one in certs("init", root)] == [1] * 4


def test_a_revoked_directory_takes_the_revocation_list(tmp_path):
    certs("init", tmp_path)
    reader, ca = tmp_path / "reader", tmp_path / "ca"
    certs("revoke", reader, "--ca", ca)
    assert certs("trust", reader, "--ca", ca)[0]["identity"] == "reader"
    assert "revoked" in cli("certs", "describe", reader, check=False)


def test_revocation_covers_or_names_an_identitys_certificates(tmp_path):
    certs("init", tmp_path)
    ca, eve = tmp_path / "ca", tmp_path / "eve"

    def issue(directory, name="eve"):
        certs("issue", directory, "--ca", ca, "--role=reader", f"--name={name}")
        return directory

    def is_revoked(directory):
        shutil.copy(ca / "ca.crl", directory)
        return "revoked" in subprocess.run(
            [binary("paramo"), "certs", "describe", directory], text=True,
            capture_output=True, check=False).stderr

    # The first certificate was signed without being recorded.
    first = shutil.copytree(sign(eve, ca, "reader:eve"), tmp_path / "first")
    issue(eve)
    laptop, other = issue(tmp_path / "laptop"), issue(tmp_path / "b", "eve2")
    everyone = [eve, first, laptop, other]

    done = certs("revoke", eve, "--ca", ca)
    assert {Path(path).read_text() for path in done["still_valid"]} == {
        (directory / "tls.crt").read_text() for directory in (first, laptop)}
    assert "remain valid; --all" in cli("certs", "revoke", eve, "--ca", ca)
    assert list(map(is_revoked, everyone)) == [True, False, False, False]

    done = certs("revoke", eve, "--ca", ca, "--all")
    assert (done["added"], done["still_valid"]) == (2, [])
    assert done["record_complete"]
    assert list(map(is_revoked, everyone)) == [True, True, True, False]

    (ca / "issued/reader:eve2@01.crt").write_text("damaged")
    assert "record is damaged" in cli("certs", "revoke", other, "--ca", ca,
                                      "--all", check=False)
    assert is_revoked(other)
    shutil.rmtree(ca / "issued")
    assert "older than its record" in cli("certs", "revoke", eve, "--ca", ca)


def test_a_certificate_from_a_clock_that_is_ahead_is_awaited(secure, tmp_path):
    sign(tmp_path, secure.ca, "admin", days=(3 / 86400, 1))
    cli("table", "list", f"--address={secure.address}", f"--tls-dir={tmp_path}")
