"""What each role, prefix and session may do, and what is logged."""

import contextlib
import json
import re

import grpc
import numpy as np
import pytest
from support.tls import SOURCE, TlsCluster, call, messages, methods, probe
from support.versions import make_model

import paramo

ROLES = ["node", "admin", "trainer", "reader", "site"]
PACKAGES = {"Health": "grpc.health.v1",
            "ServerReflection": "grpc.reflection.v1alpha"}
ADS = "trainer:ctr:ads."
JOB = {"workers": 1, "epochs": 1, "examples": 1, "batch": 1, "lease_ms": 60_000,
       "batches_per_data_shard": 1}


def documented():
    """Maps each method in the manual to the columns that say yes."""
    text = (SOURCE / "docs/formats/permissions.md").read_text()
    table = {}
    for service, names, cells in re.findall(
            r"^\| `(\w+)`: (.*?) \|(.*)\|$", text, re.MULTILINE):
        columns = zip([*ROLES, "prefix", "logged"], cells.split("|"),
                      strict=True)
        allowed = {column for column, cell in columns if "yes" in cell}
        table |= {f"{service}/{name}": allowed for name in names.split(", ")}
    return table


@pytest.fixture(scope="module")
def secure(tmp_path_factory):
    root = tmp_path_factory.mktemp("tls")
    with TlsCluster(root, "--reflection",
                    f"--snapshot-locations={root}/backups") as secure:
        secure.start()
        with secure.connect("admin") as admin:
            for name in ("ads.rows", "feed.rows"):
                admin.table(name, dim=1, rule=paramo.SGD(lr=1))
        yield secure


@contextlib.contextmanager
def denied(cause):
    with pytest.raises(grpc.RpcError) as raised:
        yield
    assert raised.value.code() == grpc.StatusCode.PERMISSION_DENIED
    assert cause in raised.value.details()


def table_id(secure, name):
    with secure.channel("admin") as admin:
        return call(admin, "Coordinator/DescribeTable", name=name).id


def test_every_rpc_has_a_row():
    table = documented()
    assert {m for m in table if m.split("/")[0] not in PACKAGES} == {*methods()}
    assert all(allowed & {*ROLES} for allowed in table.values())


@pytest.mark.parametrize("process", ["coordinator", "server-1"])
@pytest.mark.parametrize("identity", ROLES + [f"{r}:x:p." for r in ROLES[1:]])
def test_every_cell(secure, process, identity):
    needs = {identity.split(":")[0], *["prefix"] * (":" in identity)}
    table = documented() | {"Coordinator/Unlisted": set()}
    with secure.channel(identity, process) as connection:
        for method, allowed in table.items():
            service, name = method.split("/")
            path = f"{PACKAGES.get(service, 'paramo.v1')}.{method}"
            code, message = probe(connection, path)
            line = f"audit: identity={identity} method={name} result={code}"
            if needs <= allowed:
                assert code not in ("UNAVAILABLE", "UNAUTHENTICATED"), method
                assert "may not call" not in message
                if "logged" in allowed and process == "coordinator":
                    assert line in secure.output(process)
            else:
                assert code == "PERMISSION_DENIED", method
                assert f"{identity} may not call {path}" in message
                assert line in secure.output(process)


def test_a_site_cannot_connect_as_a_client(secure):
    with pytest.raises(paramo.PermissionDenied, match="site may not call"):
        secure.connect("site")


@pytest.mark.parametrize("identity", ["admin:etl:ads.", "node"])
def test_no_rpc_reaches_a_name_outside_the_prefix(secure, identity):
    name = {"name": "feed.rows"}
    requests = {"Rendezvous/PollGroup": {"spec": name},
                "Coordinator/CreateTable": {"spec": name},
                "Coordinator/CreateJob": {"spec": name},
                "Coordinator/JoinJob": {"job": "feed.rows"}}
    for method in ("DescribeTable", "AlterTable", "DropTable", "DescribeJob",
                   "StopJob", "DeleteJob"):
        requests[f"Coordinator/{method}"] = name
    table = {"table": table_id(secure, "feed.rows")}
    rows = [{**table, "keys": bytes(8)}]
    on_server = {"Admin/Checksum": table, "Admin/ListKeys": table,
                 "Search/TopK": table,
                 "Hints/Announce": {"shards": [0], "tables": [table["table"]],
                                    "counts": [0]},
                 "Data/Pull": {"pull": rows}, "Data/PushPull": {"pull": rows},
                 "Data/Push": {"push": [{**rows[0], "values": bytes(4)}]}}
    for process, calls in ("coordinator", requests), ("server-1", on_server):
        with secure.channel(identity, process) as connection:
            for method, fields in calls.items():
                with denied(f"{identity} may"):
                    call(connection, method, **fields)


def test_federated_tables_are_reserved(secure):
    with secure.connect("node") as node:
        node.table("federated.x", dim=1).push([1], np.ones((1, 1), np.float32))
    for identity in ("reader", "trainer", "admin:x:f"):
        with (secure.connect(identity) as client,
              pytest.raises(paramo.PermissionDenied, match="reserved")):
            client.table("federated.x").pull([1])


def test_lists_leave_out_other_prefixes(secure):
    identity = "trainer:x:listed."  # No other test uses this prefix.
    with secure.connect("admin") as admin:
        admin.table("listed.rows", dim=1)
    with secure.channel("admin") as admin, secure.channel(identity) as own:
        for name in ("listed.job", "feed.job"):
            call(admin, "Coordinator/CreateJob", spec={**JOB, "name": name})
        jobs = call(own, "Coordinator/ListJobs").jobs
        tables = call(own, "Coordinator/ListTables").tables
    names = [x.spec.name for x in (*jobs, *tables)]
    assert names == ["listed.job", "listed.rows"]


@pytest.mark.parametrize("shm", ["on", "off"])
def test_a_denied_push_changes_nothing_and_the_session_continues(
        secure, monkeypatch, shm):
    monkeypatch.setenv("PARAMO_SHM", shm)
    keys = np.arange(40_000)
    ones = np.ones((len(keys), 1), np.float32)
    with secure.connect(ADS) as ads, secure.connect("reader") as reader:
        own, other = ads.table("ads.rows"), ads.table("feed.rows")
        before = own.pull(keys)
        shared = ads.stats["shm_bytes"]
        with pytest.raises(paramo.PermissionDenied, match="`ads.`") as raised:
            other.push(keys, ones)
        assert raised.value.applied == "no"
        assert (ads.stats["shm_bytes"] > shared) == (shm == "on")
        for attempt in (lambda: other.pull(keys), lambda: other.delete(keys),
                        lambda: list(other.scan()),
                        lambda: reader.table("feed.rows").push(keys, ones)):
            with pytest.raises(paramo.PermissionDenied):
                attempt()
        own.push(keys, ones)
        assert (reader.table("ads.rows").pull(keys) == before - 1).all()
        assert not reader.table("feed.rows").pull(keys).any()


def test_roles_cover_records(secure):
    with secure.connect(ADS) as ads, secure.connect("reader") as reader:
        notes = paramo.Records(reader, "ads.notes")
        assert notes.get(["a"]) == {}
        version = paramo.Records(ads, "ads.notes").commit({"a": b"1"})
        for denied in (notes, paramo.Records(ads, "feed.notes")):
            with pytest.raises(paramo.PermissionDenied):
                denied.commit({"a": b"2"})
        assert notes.get(["a"]) == {"a": (b"1", version)}


def test_a_reader_ranks_rows(secure):
    with (secure.connect("trainer") as trainer,
          secure.connect("reader") as reader):
        trainer.table("ranked", dim=1).assign([4, 5], [[1], [2]])
        assert reader.table("ranked").topk([1], 1).keys.tolist() == [5]
        trainer.drop("ranked")


def test_a_reader_cannot_push_on_its_stream(secure):
    request = messages()["paramo.v1.Request"]
    reply = messages()["paramo.v1.Reply"]
    push = {"table": table_id(secure, "feed.rows"), "keys": bytes(8),
            "values": bytes(4)}
    metric = "paramo_permission_denied_total"
    count = secure.metric("server-1", metric)
    with secure.channel("reader", "server-1") as reader:
        stream = reader.stream_stream("/paramo.v1.Data/Stream",
                                      request.SerializeToString,
                                      reply.FromString)
        _, response = stream(iter([
            request(hello={"protocol_min": 1, "protocol_max": 9}),
            request(id=1, push=[push])]))
    assert "reader may not call paramo.v1.Data/Push" in response.message
    assert secure.metric("server-1", metric) == count + 1


def test_a_session_belongs_to_the_identity_that_opened_it(secure):
    with secure.channel("trainer:ctr") as ctr:
        plain = call(ctr, "Coordinator/OpenSession")
        call(ctr, "Coordinator/CreateJob", spec={**JOB, "name": "bound"})
        joined = call(ctr, "Coordinator/JoinJob", job="bound")
        member = {"job": joined.job, "session": joined.session}
        for other in ("trainer:etl", "admin:ctr", "trainer:ctr:b"):
            with secure.channel(other) as connection:
                for method in ("LeaveJob", "WorkerHeartbeat", "LeaseData",
                               "Barrier"):
                    with denied(f"was not opened by {other}"):
                        call(connection, f"Coordinator/{method}", **member)
        call(ctr, "Coordinator/WorkerHeartbeat", **member)
    with secure.channel("trainer:etl", "server-1") as etl:
        for session in (plain.session, joined.session):
            for side in ("push", "pull"):
                with denied("was not opened by trainer:etl"):
                    call(etl, "Data/PushPull", **{side: [
                        {"shard": 0, "session": session, "seq": 1}]})


def test_snapshots_stay_inside_the_allowed_locations(secure):
    root = secure.root
    for name in ("backups", "outside"):
        (root / name).mkdir(exist_ok=True)
    (root / "backups/link").symlink_to(root / "outside")
    with secure.connect("admin:ops") as admin:
        admin.snapshot("kept", root / "backups/daily")
        log = secure.output("coordinator")
        assert log.count("identity=admin:ops method=CreateSnapshot") == 1
        assert f'name: "kept" url: "{root}/backups/daily"' in log
        for place in ("outside", "backups-2", "backups/../outside",
                      "backups/link/x"):
            with pytest.raises(paramo.PermissionDenied, match="is outside"):
                admin.snapshot("refused", root / place)
    with secure.channel("admin") as admin, denied("is outside"):
        call(admin, "Snapshots/SetSchedule", name="s", keep=1,
             url=f"{root}/outside", interval_seconds=60)
    with secure.channel("node", "server-1") as node, denied("is outside"):
        call(node, "SnapshotAgent/Cut", url=f"{root}/outside")
    assert not [*(root / "outside").iterdir(), *root.glob("backups-2")]


@pytest.mark.parametrize("identity", ["trainer", ADS])
def test_a_trainer_saves_and_restores_its_own_tables(secure, identity):
    store = secure.root / "backups" / identity.replace(":", "-")
    with secure.channel("admin") as admin:
        call(admin, "Coordinator/CreateJob", spec={"name": "feed.saved", **JOB})
    with secure.connect(identity) as trainer:
        trainer.table("ads.saved", dim=1).assign([1], [[7]])
        trainer.snapshot("a", store, tables="ads.saved")
        trainer.table("ads.saved").assign([1], [[8]])
        trainer.restore("a", store, overwrite=True, jobs=False)
        assert trainer.table("ads.saved").pull([1]).item() == 7
        if identity == ADS:
            trainer.snapshot("all", store)
            saved = paramo.SnapshotStore(store).describe("all").tables
            assert saved.keys() >= {"ads.rows", "ads.saved"}
            assert all(table.startswith("ads.") for table in saved)
        else:
            with pytest.raises(paramo.PermissionDenied, match="all tables"):
                trainer.snapshot("b", store)
        with pytest.raises(paramo.PermissionDenied, match="reserved"):
            trainer.snapshot("b", store, tables="federated.x")
    saved_jobs = paramo.SnapshotStore(store).describe("a").jobs
    assert ("feed.saved" in saved_jobs) == (identity != ADS)
    with secure.channel("admin") as admin:
        call(admin, "Coordinator/DeleteJob", name="feed.saved")


def test_snapshot_calls_stay_inside_the_prefix(secure):
    foreign = {"name": "ads.mine", "staging_id": table_id(secure, "feed.rows")}
    with secure.channel(ADS) as ads:
        with denied("not `feed.rows`"):
            call(ads, "Snapshots/CreateSnapshot", request_id=1, name="a",
                 url=f"{secure.root}/backups", tables=["feed.rows"])
        for fields in ({"tables": [{"name": "feed.rows"}]},
                       {"tables": [foreign]}, {"jobs": [{"name": "feed.rows"}]},
                       {"remove_jobs": ["feed.rows"]}):
            with denied("not `feed.rows`"):
                call(ads, "Snapshots/PublishRestore", overwrite=True, **fields)


def test_a_trainer_publishes_models_inside_its_prefix(secure):
    store = secure.root / "backups"
    with secure.connect(ADS) as ads, secure.connect("reader") as reader:
        make_model(ads, "ads.v")
        ads.models.resume("ads.v", ads.models.publish("ads.v", store))
        for refused in (
                lambda: reader.models.publish("ads.v"),
                lambda: reader.models.resume("ads.v", 1),
                lambda: ads.models.publish("ads.v", secure.root / "elsewhere"),
                lambda: ads.models.branch("ads.v", 1, "feed.v")):
            with pytest.raises(paramo.PermissionDenied):
                refused()
        assert reader.models.versions("ads.v").get("latest").number == 1
        ads.models.delete("ads.v")


def test_a_trainer_copies_models_inside_its_prefix(secure):
    entries = {"w": {"placement": "table", "table": "ads.m.w"}}
    manifest = {"format": 1, "origin": "ads.m", "entries": entries}
    with secure.connect(ADS) as ads, secure.connect("reader") as reader:
        ads.table("ads.m.w", dim=1).assign([1], [[7]])
        paramo.Records(ads, "ads.m.model").commit(
            {"manifest": json.dumps(manifest).encode()})
        ads.models.copy("ads.m", "ads.n")
        assert reader.table("ads.n.w").pull([1]).item() == 7
        assert [x["name"] for x in reader.models.list()] == ["ads.m", "ads.n"]
        for client, target in (ads, "feed.n"), (reader, "ads.o"):
            for change in client.models.copy, client.models.rename:
                with pytest.raises(paramo.PermissionDenied):
                    change("ads.m", target)
        for name in "ads.m", "ads.n":
            ads.models.delete(name)
        staging = ads.table("ads.restoring.00000000000000aa.0", dim=1).name
        with secure.channel(ADS) as channel:
            with denied("not `feed.rows`"):
                call(channel, "Snapshots/StartCopy", tables=[
                    {"source_id": table_id(secure, "feed.rows"),
                     "target": staging}])
            with pytest.raises(grpc.RpcError, match="not a staging table"):
                call(channel, "Snapshots/StartCopy", tables=[
                    {"source_id": table_id(secure, staging),
                     "target": "ads.rows"}])
        ads.drop(staging)


def test_a_name_cannot_add_a_log_line(secure):
    for identity in ("admin", "admin:x:p."):
        with secure.channel(identity) as admin, pytest.raises(grpc.RpcError):
            call(admin, "Coordinator/DropTable", name="a\nsecond line")
    assert secure.output("coordinator").count(r"a\nsecond line") == 2
