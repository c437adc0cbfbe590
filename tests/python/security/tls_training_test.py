"""Training, failover, collectives and the command line over TLS."""

import contextlib
import copy
import socket
import ssl
import struct
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest
from support.local_cluster import PatientCluster
from support.storage_cluster import FAILOVER
from support.tls import TlsCluster, call, channel, cli, sign
from support.waiting import TIMEOUT, wait_until

import paramo


@pytest.fixture(scope="module")
def secure():
    with PatientCluster(servers=2, tls=True) as local:
        yield local


def test_the_environment_configures_the_sdk_and_the_cli(
        secure, monkeypatch, tmp_path):
    monkeypatch.setenv("PARAMO_ADDRESS", secure.address)
    monkeypatch.setenv("PARAMO_TLS_DIR", secure.tls_dir)
    with paramo.connect() as cluster:
        table = cluster.table("env", dim=1, rule=paramo.SGD(lr=1))
        with cluster.job("env"):
            table.push([1], np.ones((1, 1), np.float32))
    cli("table", "export", "env", tmp_path / "env.npz")
    cli("cluster", "recover")
    assert "env" in cli("status")
    # A local cluster brings its own setting.
    with paramo.connect(paramo.LocalCluster()) as plain:
        assert plain.tables() == []
    with pytest.raises(paramo.InvalidArgument, match=r"ca\.crt: No such file"):
        paramo.connect(tls_dir=tmp_path)


def test_a_session_survives_a_failover_and_a_coordinator_restart(tmp_path):
    keys, ones = np.arange(64), np.ones((64, 1), np.float32)
    with TlsCluster(tmp_path, servers=2, failure_timeout=FAILOVER) as secure:
        secure.start()
        with secure.connect("trainer:a:t") as trainer:
            table = trainer.table("t", dim=1, rule=paramo.SGD(lr=1))
            acks = []
            wait_until(lambda: acks.append(table.push(keys, ones))
                       or acks[-1].replicas == 2)
            for victim in ("server-1", "coordinator"):
                pending = [table.push_async(keys, ones) for _ in range(10)]
                secure.kill(victim)
                secure.start()
                acks += [push.result() for push in pending]
            with secure.connect("trainer:a:t") as later:
                acks.append(later.table("t").push(keys, ones))
            assert (table.pull(keys) == -len(acks)).all()


def test_pytorch_trains_twice_within_a_prefix(secure, tmp_path):
    torch = pytest.importorskip("torch")
    from paramo.torch import Embedding, distribute

    sign(tmp_path, Path(secure.tls_dir).parent / "ca", "trainer:a:ads.")
    words = torch.tensor([3])
    for _ in range(2):
        model = torch.nn.Sequential(torch.nn.Embedding(9, 2),
                                    torch.nn.Linear(2, 1))
        plain = copy.deepcopy(model)
        with paramo.connect(secure, tls_dir=tmp_path) as cluster:
            remote = distribute(model, torch.optim.SGD(model.parameters(), 0.1),
                                cluster, name="ads.model", existing="reset",
                                sync=paramo.BSP())
            local = torch.optim.SGD(plain.parameters(), 0.1)
            for network, optimizer in (model, remote), (plain, local):
                network(words).sum().backward()
                optimizer.step()
            torch.testing.assert_close(copy.deepcopy(model)(words),
                                       plain(words))
            remote.close()
            untrained = Embedding(9, 2, cluster=cluster, name="ads.new")
            assert untrained(words).any()


def test_a_request_is_charged_about_its_size(tmp_path):
    """It arrives in 8 KiB blocks, which must not count as 64 KiB each."""
    with TlsCluster(tmp_path, shards=1, flags=["--held-bytes=4MiB"]) as secure:
        secure.start()
        with secure.connect("trainer") as trainer:
            trainer.table("t", dim=512)
        with secure.channel("trainer", "server-1") as server:
            response = call(server, "Data/Push", push=[
                {"table": 1, "keys": np.arange(1024).tobytes(),
                 "values": bytes(2 << 20)}])
        assert response.push[0].lsn > 0


def test_all_reduce_is_exact_at_every_record_boundary(secure):
    def member(rank):
        with cluster.group("sum", 3, rank=rank, lease=60) as group:
            for size in (1, 4095, 4096, 4097, 3 * 4096, 3_000_001):
                values = np.arange(size, dtype=np.float32) % 1000
                assert (group.all_reduce(values * rank) == values * 3).all()
            group.barrier()

    with paramo.connect(secure) as cluster, ThreadPoolExecutor(3) as pool:
        list(pool.map(member, range(3)))


def test_a_collective_link_needs_a_trainer_of_the_group(secure, tmp_path):
    """The test joins as rank 1, and connects to rank 0 with Python's ssl."""
    ca = Path(secure.tls_dir).parent / "ca"

    def poll(state="WAITING"):
        return call(coordinator, "Rendezvous/PollGroup", order=1, state=state,
                    member={"id": 7, "address": unused, "doubles": True,
                            "build": f"paramo {paramo.__version__}"},
                    spec={"name": "ads.ring", "size": 2, "min_size": 1,
                          "max_size": 2, "lease_ms": 60_000}).generation

    def dial(identity, purpose=0, **options):
        context = ssl.create_default_context(cafile=ca / "ca.crt")
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        if identity:
            out = sign(tmp_path / "peer", ca, identity, **options)
            context.load_cert_chain(out / "tls.crt", out / "tls.key")
        host, port = generation.peers[0].address.split(":")
        link = stack.enter_context(context.wrap_socket(
            socket.create_connection((host, port), TIMEOUT)))
        link.sendall(struct.pack("<QIHH", generation.token, 1, purpose, 1))
        return link

    with (paramo.connect(secure) as cluster, ThreadPoolExecutor(1) as pool,
          channel(secure.address, Path(secure.tls_dir)) as coordinator,
          contextlib.ExitStack() as stack):
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        unused = f"127.0.0.1:{listener.getsockname()[1]}"
        joining = pool.submit(cluster.group, "ads.ring", 2, rank=0, lease=60,
                              timeout=TIMEOUT)
        wait_until(lambda: poll().peers)
        generation = poll()
        for identity, options in [
                (None, {}), ("reader", {}), ("node", {}), ("trainer:a:b.", {}),
                ("trainer", {"days": (-2, -1)}),
                ("trainer", {"self_signed": True})]:
            with contextlib.suppress(ssl.SSLError, ConnectionError):
                assert dial(identity, **options).recv(1) == b""
        links = [dial("trainer:a:ads.", purpose) for purpose in range(3)]
        assert links[1].recv(1)  # rank 0 has begun to send on the ring
        poll("LEAVING")
        stack.close()
        joining.result().close()
