"""Snapshots in a real MinIO. Every endpoint is a loopback port of this test."""

import collections
import contextlib
import os
import shutil
import signal
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import paramo
import pytest
from aws_issuer import ROLE, Issuer
from support.local_cluster import PatientCluster
from support.processes import spawn
from support.s3_server import ACCESS_KEY, SECRET_KEY, Minio, Proxy
from support.serving import release, serve
from support.snapshots import cli, command, contents, run, table_names, train
from support.storage_cluster import CLI_PERIOD, StorageCluster
from support.versions import (
    check_concurrent_writers, check_killed_publishers, contents_of, make_model)
from support.waiting import TIMEOUT, wait_until

if not shutil.which("minio"):
    pytest.skip("minio is not on PATH", allow_module_level=True)

LARGE_ROWS = 2250


@contextlib.contextmanager
def serving(server):
    with server:
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    server = Minio(tmp_path_factory.mktemp("minio"))
    try:
        server.start()
        server.request("PUT", "/models")
        yield server
    finally:
        server.kill()


@pytest.fixture(scope="module", autouse=True)
def proxy(minio, tmp_path_factory):
    """Replaces all AWS settings of this process and its children."""
    with serving(Proxy(minio)) as proxy, pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith("AWS_") or name.lower().endswith("_proxy"):
                patch.delenv(name)
        patch.setenv("HOME", str(tmp_path_factory.mktemp("home")))
        patch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{proxy.server_port}")
        patch.setenv("AWS_ACCESS_KEY_ID", ACCESS_KEY)
        patch.setenv("AWS_SECRET_ACCESS_KEY", SECRET_KEY)
        patch.setenv("AWS_MAX_ATTEMPTS", "3")
        yield proxy


@pytest.fixture(scope="module")
def cluster(proxy):
    with paramo.connect(PatientCluster(servers=1, shards=2)) as cluster:
        yield cluster


@pytest.fixture
def pair(proxy):
    """Each of its two servers writes its own chunks."""
    local = PatientCluster(servers=2, replicas=1, shards=2)
    with paramo.connect(local) as cluster:
        yield cluster


@pytest.fixture
def store(name):
    return paramo.SnapshotStore(f"s3://models/{name}/run=1/a b+é&c/")


@pytest.fixture
def large(cluster, name):
    """9 MB, which needs a multipart upload."""
    table = cluster.table(name, dim=1000)
    train(table, range(LARGE_ROWS))
    yield table
    # Otherwise the server would store them during later tests.
    for one in table_names(cluster) & {name, f"copy.{name}"}:
        cluster.drop(one)


def test_round_trip(cluster, large, store, minio, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{minio.address}/")
    cli(cluster, "snapshot", "create", "a", "--to", store.url,
        "--table", large.name)
    train(large, range(50))
    large.delete([99])
    assert cluster.snapshot("b", store, tables=large.name).bytes_written < 3e5
    store.delete("a")
    cli(cluster, "snapshot", "restore", "b", "--from", store.url,
        "--prefix", "copy.")
    assert contents(cluster.table(f"copy.{large.name}")) == contents(large)
    assert store.delete("b") > 9e6
    assert "<Key>" not in minio.request("GET", "/models",
                                        f"prefix={large.name}%2F")


def test_errors_and_lost_responses_are_retried(cluster, large, store, proxy,
                                               monkeypatch):
    attempts = collections.Counter()

    def fault(method, target):
        attempts[method, target] += 1
        # S3 can report the failure of a POST in the body of a 200 response.
        first = 200 if method == "POST" else 503
        return {1: first, 2: "lose"}.get(attempts[method, target])

    monkeypatch.setattr(proxy, "fault", fault)
    assert cluster.snapshot("a", store, tables=large.name).attempts == 1
    assert store.verify("a").rows == LARGE_ROWS
    assert any("partNumber=2" in target for _, target in attempts)


@pytest.mark.parametrize("operation", ["create", "copy"])
def test_a_conflict_starts_a_new_upload(cluster, large, store, proxy, tmp_path,
                                        monkeypatch, operation):
    completions = []

    def fault(method, target):
        if method != "POST" or "uploadId" not in target:
            return None
        completions.append(target)
        return 409 if target == completions[0] else None

    monkeypatch.setattr(proxy, "fault", fault)
    if operation == "create":
        cluster.snapshot("a", store, tables=large.name)
    else:
        cluster.snapshot("a", tmp_path, tables=large.name)
        paramo.SnapshotStore(tmp_path).copy("a", store)
    assert store.verify("a").rows == LARGE_ROWS
    assert completions.count(completions[0]) == 1


def test_listing_reads_all_pages(cluster, table, minio, proxy, monkeypatch):
    # MinIO's continuation token is a key in base64, where these tildes give
    # the `+` that some versions of libcurl sign wrongly.
    url = "s3://paged/~~~"
    minio.request("PUT", "/paged")
    for i in range(3):
        minio.request("PUT", f"/paged/~~~/manifests/a{i}")
    cluster.snapshot("z", url, tables=table.name)
    targets = []

    def shorten_the_first_page(method, target):
        targets.append(target)
        path, _, query = target.partition("?")
        if "list-type" not in query or "continuation-token" in query:
            return None
        query = "&".join(sorted([*query.split("&"), "max-keys=2"]))
        return minio.request(method, path, query).encode()

    monkeypatch.setattr(proxy, "fault", shorten_the_first_page)
    assert [s.name for s in paramo.SnapshotStore(url).list()] == ["z"]
    assert any("continuation-token=" in t and "%2B" in t for t in targets)


def test_name_taken_during_the_commit_is_not_overwritten(cluster, table, minio,
                                                         proxy, monkeypatch):
    path = f"/models/{table.name}/manifests/a.manifest"

    def fault(method, target):
        if (method, target) == ("PUT", path):
            minio.request("PUT", path, body=b"first")

    monkeypatch.setattr(proxy, "fault", fault)
    with pytest.raises(paramo.AlreadyExists):
        cluster.snapshot("a", f"s3://models/{table.name}", tables=table.name)
    assert minio.request("GET", path) == "first"


def test_outage_during_a_snapshot_harms_nothing(cluster, large, store, minio,
                                                proxy, monkeypatch):
    cluster.snapshot("old", store, tables=large.name)
    monkeypatch.setattr(proxy, "fault", lambda _, target:
                        minio.kill() if "partNumber=2" in target else None)
    try:
        with pytest.raises(paramo.Unavailable, match="s3://models.*attempts"):
            cluster.snapshot("new", store, tables=large.name, full=True,
                             progress=lambda _: train(large, [1, 2]))
        train(large, range(10))
    finally:
        monkeypatch.undo()
        minio.kill()
        minio.start()
    assert [info.name for info in store.list()] == ["old"]
    assert store.verify("old").rows == LARGE_ROWS
    cluster.snapshot("new", store, tables=large.name)
    cluster.restore("new", store, prefix="copy.")
    assert contents(cluster.table(f"copy.{large.name}")) == contents(large)


def test_outage_during_a_restore_harms_nothing(cluster, large, store, proxy,
                                               monkeypatch):
    cluster.snapshot("a", store, tables=large.name)
    train(large, range(10))
    before = table_names(cluster), contents(large)

    def progress(now):
        if now.phase == "loading":
            monkeypatch.setattr(proxy, "fault", lambda *_: 503)

    with pytest.raises(paramo.Unavailable, match="HTTP 503"):
        cluster.restore("a", store, overwrite=True, progress=progress)
    assert (table_names(cluster), contents(large)) == before


def test_a_restore_reads_chunks_at_once_and_each_once(pair, name, store, proxy,
                                                      monkeypatch):
    tables = [pair.table(f"{name}.{i}", dim=2) for i in range(6)]
    for table in tables:
        train(table, range(100))  # a chunk from each of the two servers
    pair.snapshot("a", store)

    def check(prefix, at_once, **options):
        reads, held = [], []
        all_open = threading.Barrier(at_once, lambda: held.append(len(reads)))

        def fault(method, target):
            if method == "GET" and "/chunks/" in target:
                reads.append(target)
                if not held:
                    all_open.wait(TIMEOUT)

        monkeypatch.setattr(proxy, "fault", fault)
        pair.restore("a", store, prefix=prefix, **options)
        assert held == [at_once]
        assert len(reads) == len(set(reads)) >= 12
        for table in tables:
            assert contents(pair.table(prefix + table.name)) == contents(table)

    check("default.", 8)
    check("three.", 3, threads=3)


def test_ctrl_c_cancels_a_snapshot(cluster, table, store, proxy, monkeypatch):
    train(table, range(100))
    release = threading.Event()

    def fault(method, target):
        if method == "PUT" and "/chunks/" in target:
            release.wait(TIMEOUT)

    monkeypatch.setattr(proxy, "fault", fault)
    with spawn(command("snapshot", "create", "a", "--to", store.url, "--table",
                       table.name, "--address", cluster.address),
               stderr=subprocess.PIPE, text=True) as process:
        assert any(line.startswith("writing") for line in process.stderr)
        process.send_signal(signal.SIGINT)
        assert "cancelled" in process.stderr.read()
    release.set()
    assert process.returncode == 1
    assert store.list() == []
    assert cluster.snapshot("a", store, tables=table.name).rows == 100


@contextlib.contextmanager
def hanging(proxy, monkeypatch, *parts):
    """Holds the requests whose target contains one of `parts`. Yields the set
    of parts that have matched."""
    release, held = threading.Event(), set()

    def fault(_, target):
        if matched := {part for part in parts if part in target}:
            held.update(matched)
            release.wait()

    monkeypatch.setattr(proxy, "fault", fault)
    try:
        yield held
    finally:
        release.set()


def test_a_snapshot_whose_store_hangs_can_be_cancelled(pair, name, store, proxy,
                                                       monkeypatch):
    def is_named():
        return "moves wait for snapshot a" in run(pair, "status").stdout

    train(pair.table(name, dim=2), range(100))
    with ThreadPoolExecutor() as pool, hanging(
            proxy, monkeypatch, "/chunks/") as held:
        snapshot = pool.submit(pair.snapshot, "a", store)
        wait_until(lambda: held)
        with hanging(proxy, monkeypatch, "/"):  # the removal of its files too
            drain = pool.submit(cli, pair, "server", "drain", 1)
            wait_until(is_named, CLI_PERIOD)
            [running] = cli(pair, "operation", "list")
            cli(pair, "operation", "cancel", running["operation"])
            drain.result()
            with pytest.raises(paramo.Cancelled, match="an operator"):
                snapshot.result()
    assert store.list() == []
    assert pair.snapshot("a", store).rows == 100
    store.verify("a")


def test_a_hung_store_blocks_no_other_store(cluster, name, proxy, tmp_path,
                                            monkeypatch):
    # More tables than writer threads, so some are still being captured.
    tables = [cluster.table(f"{name}.{i}", dim=2) for i in range(6)]
    names = [table.name for table in tables]
    urls = [f"s3://models/{name}/{part}" for part in ("rows", "listing")]
    states = []

    def change():
        states.append([contents(table) for table in tables])
        for table in tables:
            train(table, range(100), seed=len(states))

    change()
    with ThreadPoolExecutor() as pool, hanging(
            proxy, monkeypatch, "/rows/chunks/", "listing") as held:
        stuck = [pool.submit(cluster.snapshot, "a", url, tables=names)
                 for url in urls]
        wait_until(lambda: len(held) == 2)
        change()
        cluster.snapshot("a", tmp_path, tables=names)
        change()
        assert not any(future.done() for future in stuck)
    assert [future.result().attempts for future in stuck] == [1, 1]
    for url, state in (urls[0], states[1]), (tmp_path, states[2]):
        cluster.restore("a", url, prefix="copy.", overwrite=True)
        assert [contents(cluster.table(f"copy.{n}")) for n in names] == state


def test_a_hung_store_delays_no_shutdown(name, proxy, tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "100")  # over half an hour
    with (hanging(proxy, monkeypatch, "/rows/chunks/", "listing") as held,
          StorageCluster(tmp_path) as servers):
        servers.start()
        with paramo.connect(servers.address) as cluster:
            train(cluster.table("t", dim=2), range(100))
            for part in "rows", "listing":
                cluster.set_snapshot_schedule(part, f"s3://models/{name}/{part}")
        wait_until(lambda: len(held) == 2)
        servers.stop()


def test_copy_between_a_directory_and_s3(cluster, large, store, minio,
                                         tmp_path):
    cluster.snapshot("a", tmp_path / "first", tables=large.name)
    written = paramo.SnapshotStore(tmp_path / "first").copy("a", store)
    assert store.copy("a", tmp_path / "last") == written > 9e6
    paramo.SnapshotStore(tmp_path / "last").verify("a")
    store.pin("a")
    with pytest.raises(paramo.FailedPrecondition, match="pinned"):
        store.delete("a")

    url = f"s3://models/{large.name}/stray"
    cluster.snapshot("a", url, tables=cluster.table("empty", dim=1).name)
    minio.request("PUT", f"/models/{large.name}/stray/manifests/.b", body=b"x")
    with pytest.raises(paramo.FailedPrecondition, match="may be a manifest"):
        paramo.SnapshotStore(url).delete("a")


def test_exceeded_quota_is_a_full_store(cluster, large, minio):
    minio.request("PUT", "/small")
    minio.request("PUT", "/minio/admin/v3/set-bucket-quota", "bucket=small",
                  b'{"size": 100000, "quota": 100000, "quotatype": "hard"}')
    with pytest.raises(paramo.ResourceExhausted, match="quota"):
        cluster.snapshot("a", "s3://small", tables=large.name)
    assert paramo.SnapshotStore("s3://small").list() == []


def test_configuration_errors_name_the_cause(cluster, table, store,
                                             monkeypatch):
    with pytest.raises(paramo.FailedPrecondition, match="NoSuchBucket"):
        cluster.snapshot("a", "s3://absent")
    with pytest.raises(paramo.FailedPrecondition, match="NoSuchBucket"):
        cluster.restore("a", "s3://absent")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(paramo.PermissionDenied, match="credentials"):
        store.describe("a")
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    with pytest.raises(paramo.FailedPrecondition, match="no S3 credentials"):
        store.list()


def test_temporary_credentials_from_a_profile(store, minio, tmp_path,
                                              monkeypatch):
    issued = minio.assume_role()
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws/credentials").write_text(
        f"[ml]\naws_access_key_id = {issued['AccessKeyId']}\n"
        f"aws_secret_access_key = {issued['SecretAccessKey']}\n"
        f"aws_session_token = {issued['SessionToken']}\n")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("AWS_PROFILE", "ml")
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    assert store.list() == []


@pytest.fixture(params=["web identity", "container"])
def issuer(request, minio, tmp_path, monkeypatch):
    """Replaces the keys by a service that hands out MinIO's temporary ones."""
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    with serving(Issuer(minio.assume_role)) as issuer:
        token = tmp_path / "token"
        token.write_text(issuer.token + "\n")
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", issuer.url)
        if request.param == "container":
            monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", issuer.url)
            monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
                               str(token))
        else:
            monkeypatch.setenv("AWS_ROLE_ARN", ROLE)
            monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(token))
        yield issuer


def test_cluster_needs_no_keys_with_an_issuer(issuer, store):
    with paramo.connect(PatientCluster(servers=1, shards=2)) as cluster:
        table = cluster.table("t", dim=2)
        train(table, range(100))
        cluster.snapshot("a", store)
        cluster.restore("a", store, prefix="copy.")
        assert contents(cluster.table("copy.t")) == contents(table)
    issuer.tokens.clear()
    assert store.verify("a").rows == 100
    assert len(issuer.tokens) == 1  # for all requests of the operation


@pytest.mark.parametrize("flaw", ["Expiration", "SessionToken"])
def test_expired_or_rejected_credentials_are_replaced_in_mid_operation(
        cluster, table, store, minio, issuer, tmp_path, flaw):
    def issue_and_rotate_the_token():
        issuer.issue = minio.assume_role
        issuer.token = "second"
        (tmp_path / "token").write_text(issuer.token)
        return {**minio.assume_role(), flaw: "2001-01-01T00:00:00Z"}

    train(table, range(10))
    cluster.snapshot("a", store, tables=table.name)
    issuer.issue = issue_and_rotate_the_token
    assert store.verify("a").rows == 10
    assert issuer.tokens[1:] == ["second"]


def test_issuer_errors_are_retried_or_name_the_cause(issuer, store, tmp_path):
    issuer.statuses = [503]
    assert store.list() == []
    # Neither this nor a missing token file may pass for a missing snapshot.
    issuer.statuses = [404]
    with pytest.raises(paramo.FailedPrecondition, match="HTTP 404"):
        store.describe("a")
    (tmp_path / "token").write_text("stale-secret")
    with pytest.raises(paramo.PermissionDenied,
                       match="InvalidIdentityToken") as refusal:
        store.list()
    assert "stale-secret" not in str(refusal.value)
    (tmp_path / "token").write_text("two\nlines")
    with pytest.raises(paramo.FailedPrecondition, match="one line"):
        store.list()
    (tmp_path / "token").unlink()
    with pytest.raises(paramo.FailedPrecondition, match="cannot open .*token"):
        store.describe("a")


def test_bucket_with_object_lock_takes_snapshots(cluster, large, minio):
    minio.request("PUT", "/locked",
                  extra_headers=[("x-amz-bucket-object-lock-enabled", "true")])
    minio.request("PUT", "/locked", "object-lock=", (
        b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled"
        b"</ObjectLockEnabled><Rule><DefaultRetention><Mode>GOVERNANCE</Mode>"
        b"<Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"))
    store = paramo.SnapshotStore("s3://locked")
    cluster.snapshot("a", store, tables=large.name)
    assert store.verify("a").rows == LARGE_ROWS
    store.delete("a")
    assert store.list() == []


def test_https_verifies_the_certificate(store, minio, tmp_path, monkeypatch):
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes",
                    "-subj", "/CN=test", "-out", certificate, "-keyout", key,
                    "-addext", "subjectAltName=IP:127.0.0.1"], check=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    secure = Proxy(minio)
    secure.socket = context.wrap_socket(secure.socket, server_side=True)
    monkeypatch.setenv("AWS_ENDPOINT_URL",
                       f"https://127.0.0.1:{secure.server_port}")
    with serving(secure):
        with pytest.raises(paramo.FailedPrecondition, match="AWS_CA_BUNDLE"):
            store.list()
        monkeypatch.setenv("AWS_CA_BUNDLE", str(certificate))
        assert store.list() == []


def test_concurrent_writers_of_versions(cluster, name, store, minio,
                                        monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{minio.address}")
    check_concurrent_writers(cluster, name, store.url)


def test_killed_publishers(cluster, name, store, proxy, monkeypatch):
    """The kills come before and at the commit, and during retention."""
    stages = [("PUT", "/pins/"), ("PUT", "/registry/0"), ("DELETE", "/pins/")]
    reached, armed = threading.Event(), []

    def watch(method, target):
        if any(method == x[0] and x[1] in target for x in list(armed)):
            reached.set()

    def is_writing():
        if not armed:
            reached.clear()
            armed.append(stages.pop(0))
        return reached.is_set() and armed.pop()

    monkeypatch.setattr(proxy, "fault", watch)
    check_killed_publishers(cluster, name, store.url, is_writing)


def test_a_lost_response_changes_the_registry_once(cluster, name, store, proxy,
                                                   monkeypatch):
    seen = set()

    def lose_first(method, target):
        if method == "PUT" and "/registry/" in target and target not in seen:
            seen.add(target)
            return "lose"

    monkeypatch.setattr(proxy, "fault", lose_first)
    make_model(cluster, name)
    versions = paramo.Versions(name, store.url)
    for _ in range(3):
        versions.promote(cluster.models.publish(name, store.url))
    versions.rollback()
    assert [x.version for x in versions.history()] == [1, 2, 3, 2]
    assert len(seen) == 7 + 1  # the changes and the probe


def test_a_loop_trains_while_its_version_is_written(cluster, name, store, proxy,
                                                    monkeypatch):
    torch = pytest.importorskip("torch", reason="torch is not installed")
    from paramo.torch import distribute
    trained = threading.Event()

    def hold_chunks(method, target):
        if method == "PUT" and "/chunks/" in target:
            assert trained.wait(TIMEOUT)

    monkeypatch.setattr(proxy, "fault", hold_chunks)
    model = torch.nn.Embedding.from_pretrained(torch.ones(3, 1), freeze=False)
    plain = torch.optim.SGD(model.parameters(), 1)
    with distribute(model, plain, cluster, name=name) as optimizer:
        pending = optimizer.publish(store.url)
        model(torch.arange(3)).sum().backward()
        optimizer.step()
        assert not pending.done()
        trained.set()
    cluster.models.resume(name, pending.result(0))
    table = cluster.models.show(name)["entries"]["weight"]["table"]
    assert cluster.table(table).pull([0, 1, 2]).tolist() == [[1]] * 3


def test_a_store_that_ignores_conditional_writes_is_refused(
        cluster, name, store, minio, proxy, monkeypatch, tmp_path):
    written = []

    def overwrite(method, target):
        """Deleting the object first has the effect of ignoring the header."""
        if method == "PUT":
            written.append(target.rpartition("/")[2])
            minio.request("DELETE", target)

    make_model(cluster, name)
    versions, local = (paramo.Versions(name, x) for x in (store.url, tmp_path))
    first = cluster.models.publish(name, store.url)
    monkeypatch.setattr(proxy, "fault", overwrite)
    versions.copy(first, tmp_path)
    cluster.models.publish(name, tmp_path, make_default=True)
    for change in (lambda: cluster.models.publish(name, store.url),
                   lambda: versions.promote(1), lambda: versions.prune(1),
                   lambda: local.copy(2, store.url)):
        with pytest.raises(paramo.FailedPrecondition, match="If-None-Match"):
            change()
    assert set(written) == {"probe"}
    assert versions.list() == [first]


def test_an_unchanged_registry_is_not_downloaded_again(
        cluster, name, store, proxy, monkeypatch, tmp_path):
    table, requests = make_model(cluster, name), []
    for turn in range(2):
        train(table, [turn])
        cluster.models.publish(name, tmp_path)
    paramo.Versions(name, tmp_path).copy(2, store.url)
    reader = paramo.Versions(name, store.url)
    assert contents_of(cluster, name, 2, store.url) == contents(table)
    assert reader.aliases() == {}
    paramo.Versions(name, store.url).promote(2)
    monkeypatch.setattr(proxy, "fault", lambda *x: requests.append(x))
    for _ in range(5):
        assert reader.get("production").number == 2
    assert [method for method, target in requests
            if "list-type" not in target] == ["HEAD", "GET"]


def test_a_replica_follows_versions(cluster, name, store):
    table = make_model(cluster, name)
    release(cluster, name, store.url)
    with serve(name, store.url) as (local, client):
        train(table, [1])
        local.wait_for(release(cluster, name, store.url))
        rows = client.lookup({table.name: [1, 2]}).rows[table.name]
        assert rows.tolist() == table.pull([1, 2]).tolist()
