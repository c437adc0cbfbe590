"""A TLS cluster, with clients and certificates that Paramo did not make."""

import datetime
import functools
import os
import shutil
import subprocess
from pathlib import Path

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from google.protobuf import descriptor_pb2, message_factory
from support.storage_cluster import StorageCluster
from support.waiting import TIMEOUT

import paramo
from paramo.local import binary

SOURCE = Path(os.environ["PARAMO_SOURCE"])
CLIENT = x509.ExtendedKeyUsageOID.CLIENT_AUTH
SERVER = x509.ExtendedKeyUsageOID.SERVER_AUTH
PEM = serialization.Encoding.PEM


def cli(*args, check=True):
    done = subprocess.run([binary("paramo"), *args], capture_output=True,
                          text=True, check=False)
    assert (done.returncode == 0) == check, done.stderr
    return done.stdout if check else done.stderr


def read_certificate(path):
    return x509.load_pem_x509_certificate(path.read_bytes())


def sign(out, ca, name, *, days=(-1, 1), usages=(CLIENT, SERVER),
         dns="paramo-node", key=None, self_signed=False, is_ca=False):
    """Writes a TLS directory, or an intermediate CA, signed by `ca`."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    issuer = read_certificate(ca / "ca.crt").subject
    signer = serialization.load_pem_private_key(
        (ca / "ca.key").read_bytes(), None)
    now = datetime.datetime.now(datetime.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject if self_signed else issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now + datetime.timedelta(days[0]))
        .not_valid_after(now + datetime.timedelta(days[1]))
        .add_extension(x509.BasicConstraints(is_ca, None), True)
        .add_extension(
            x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
        .add_extension(x509.ExtendedKeyUsage(usages), False)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(dns)]), False)
        .sign(key if self_signed else signer, hashes.SHA256()))
    out.mkdir(exist_ok=True)
    shutil.copy(ca / "ca.crt", out)
    stem = "ca" if is_ca else "tls"
    (out / f"{stem}.crt").write_bytes(certificate.public_bytes(PEM))
    (out / f"{stem}.key").write_bytes(key.private_bytes(
        PEM, serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption()))
    return out


def pem_files(directory):
    return [(directory / name).read_bytes()
            for name in ("ca.crt", "tls.key", "tls.crt")]


@functools.cache
def proto_files():
    protos = SOURCE / "proto"
    return descriptor_pb2.FileDescriptorSet.FromString(subprocess.check_output(
        ["protoc", f"-I{protos}", "--include_imports", "-o/dev/stdout",
         *protos.glob("paramo/**/*.proto")])).file


@functools.cache
def messages():
    return message_factory.GetMessages(proto_files())


@functools.cache
def methods():
    return {f"{service.name}/{method.name}": method for file in proto_files()
            for service in file.service for method in service.method}


def channel(address, directory):
    return grpc.secure_channel(
        address, grpc.ssl_channel_credentials(*pem_files(directory)),
        [("grpc.ssl_target_name_override", "paramo-node"),
         ("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)])


def call(connection, method, /, **fields):
    """Makes a unary call such as "Coordinator/JoinJob"."""
    request = messages()[methods()[method].input_type[1:]](**fields)
    response = connection.unary_unary(f"/paramo.v1.{method}")(
        request.SerializeToString(), timeout=TIMEOUT)
    return messages()[methods()[method].output_type[1:]].FromString(response)


def probe(connection, path="grpc.health.v1.Health/Check"):
    """Sends an empty request to any method; returns the code and message."""
    responses = connection.stream_stream(f"/{path}")(iter([b""]), TIMEOUT)
    try:
        next(responses, None)
    except grpc.RpcError as error:
        return error.code().name, error.details()
    responses.cancel()
    return "OK", ""


class TlsCluster(StorageCluster):
    """All processes share certs/node, and get `common_flags`."""

    def __init__(self, root, *common_flags, **options):
        super().__init__(root, **options)
        self.certs = self.root / "certs"
        self.ca = self.certs / "ca"
        self.node = self.certs / "node"
        self.common_flags = [f"--tls-dir={self.node}", *common_flags]
        cli("certs", "init", self.certs)

    def _start(self, name, command):
        super()._start(name, [*command, *self.common_flags])

    def tls_dir(self, identity):
        out = self.certs / identity
        return out if out.exists() else sign(out, self.ca, identity)

    def connect(self, identity):
        return paramo.connect(self.address, tls_dir=self.tls_dir(identity),
                              timeout=TIMEOUT)

    def channel(self, identity, process="coordinator"):
        return channel(self.address_of(process), self.tls_dir(identity))
