"""paramo-worker with strategy federated, and the demo."""

import json
import struct
import subprocess

import grpc
import numpy as np
import pytest
from support.processes import Processes, finish
from support.tls import call

import paramo
from paramo.local import binary

JOB = {"strategy": "federated",
       "data": {"format": "csv", "file": "data.csv", "test_file": "test.csv",
                "label": "y", "categorical": ["x"]},
       "model": {"kind": "logistic", "buckets": 1000},
       "optimizer": {"rule": "sgd", "lr": 1},
       "federated": {"sites": 1, "rounds": 1}}


@pytest.fixture
def worker(tmp_path, address, name):
    """Starts a worker in its own folder, with data that only it has."""
    def start(site, *flags, rows=None, **job):
        folder = tmp_path / (site or "owner")
        folder.mkdir(exist_ok=True)
        (folder / "job.yaml").write_text(json.dumps(JOB | {"job": name} | job))
        if site:
            rows = rows or f"{site}-no,0\n{site}-yes,1\n"
            (folder / "data.csv").write_text("x,y\n" + rows * 8)
            (folder / "test.csv").write_text("x,y\n" + rows * 7)
            flags = (*flags, f"--site={site}")
        return processes.start(
            [binary("paramo-worker"), "--job=job.yaml", f"--address={address}",
             *flags], cwd=folder, text=True, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT)

    with Processes() as processes:
        yield start


def output(process, status=0):
    return finish(process, status)[0]


@pytest.mark.parametrize("kind", ["logistic", "deepfm"])
def test_the_owner_gets_a_model_of_all_sites_files(worker, kind):
    job = {"federated": {"sites": 3, "rounds": 5, "secure": True},
           "model": {"kind": kind, "buckets": 1000}, "local": {"epochs": 9}}
    sites = [worker(site, **job) for site in "abc"]
    assert "held_out_auc at 3 sites: mean 1.0000" in output(
        worker("", "--save-weights=m.npz", **job))
    for site, process in zip("abc", sites, strict=True):
        output(process)
        no, yes, *_ = map(float, output(worker(
            "", f"--predict=../{site}/data.csv", "--load-weights=m.npz",
            **job)).split())
        assert no < 0.3 and yes > 0.7


def test_fedprox_local_tensors_and_fine_tuning(worker, tmp_path, address, name):
    def descend(start, steps):
        w = start  # of the positive category, which half of the batch has
        for _ in range(steps):
            w += 0.5 / (1 + np.exp(w)) - 0.25 * (w - start)
        return w

    local = {"epochs": 3, "proximal": 0.25, "tensors": ["bias"],
             "fine_tune_epochs": 2}
    site = worker("a", "--save-weights=m.npz", local=local)
    owner = worker("", local=local)
    assert "fine_tuned_held_out_auc" in output(owner)
    output(site)
    shared = paramo.Federation(name, address).weights()
    assert list(shared) == ["weight"]
    assert shared["weight"].max() == pytest.approx(descend(0, 3))
    with np.load(tmp_path / "a/m.npz") as own:
        assert own["weight_values"].max() == pytest.approx(
            descend(descend(0, 3), 2))


def test_a_site_needs_the_same_features_but_only_one_class(worker, address,
                                                           name):
    owner = worker("")
    assert "scaling log" in output(
        worker("a", data=JOB["data"] | {"scaling": "log"}), 1)
    output(worker("a", rows="a,0\n"))
    output(owner)
    assert paramo.Federation(name, address).weights()["bias"] == -0.5


def trained_rows(worker, address, name):
    """Returns the rows that two spellings of one number have trained."""
    job = {"federated": {"sites": 2, "rounds": 1}}
    processes = [worker("", **job), worker("a", rows="123,1\n", **job),
                 worker("b", rows="123.0,1\n", **job)]
    for process in processes:
        output(process)
    weights = paramo.Federation(name, address).weights()["weight"]
    return np.flatnonzero(weights).tolist()


def test_two_spellings_at_two_sites_are_one_key(worker, address, name):
    assert trained_rows(worker, address, name) == [
        paramo.feature_key("x", 123) % 1000]


def test_a_stored_federation_keeps_key_version_1(worker, address, name):
    # Federations of key version 1 have this layout.
    layout = ("bias 1x1\nweight 1000x1\n"
              "# numeric \n# categorical x\n# scaling none\n")
    with grpc.insecure_channel(
            address, [("grpc.enable_http_proxy", 0)]) as channel:
        call(channel, "Federations/CreateFederation", federation=name,
             definition={"settings": "{sites: 2, rounds: 1}", "layout": layout,
                         "parameters": 1001},
             upload_id=1, values=bytes(4 * 1001))
    assert trained_rows(worker, address, name) == sorted(
        paramo.feature_key("x", text, version=1) % 1000
        for text in ("123", "123.0"))


def test_images_are_scaled_alike_at_every_site(worker, tmp_path, address, name):
    for part in ("train", "t10k"):
        (tmp_path / f"{part}-images-idx3-ubyte").write_bytes(
            struct.pack(">4IB", 2051, 1, 1, 1, 51))
        (tmp_path / f"{part}-labels-idx1-ubyte").write_bytes(
            struct.pack(">2IB", 2049, 1, 1))
    federation = paramo.Federation(name, address).create(
        {"w0": np.zeros((1, 2)), "b0": np.zeros(2)}, sites=1, rounds=1)
    output(worker("a", data={"format": "idx", "dir": ".."},
                  model={"kind": "softmax", "layers": [1, 2]}))
    assert federation.weights()["w0"][0, 1] == pytest.approx(0.5 * 51 / 255)


@pytest.mark.parametrize("job, status, message", [
    ({"workers": 2}, 78, "set federated.sites"),
    ({"optimizer": {"rule": "adam", "lr": 1}}, 78, "federated.server"),
    ({"optimizer": JOB["optimizer"] | {"weight_decay": 1}}, 78, "not apply"),
    ({"federated": {"sites": 3, "rounds": 1, "secure": True,
                    "reducer": "median"}}, 78, "reveals only the sum"),
    ({"data": JOB["data"] | {"scaling": "standard"}}, 78, "its own mean"),
    ({"rows": "a,1\nb,2\n"}, 1, "data.positive"),
    ({"local": {"tensors": ["w9"]}}, 1, "weight, bias"),
    ({"simulation": {"partition": "iid"}}, 1, "within 0-0")])
def test_mistakes_name_their_cause(worker, job, status, message):
    assert message in output(worker("a", **job), status)


def demo(flags):
    done = subprocess.run(
        [binary("paramo"), "demo", "federated", "--json=-", *flags.split()],
        stdout=subprocess.PIPE, timeout=1200, check=False)
    result = json.loads(done.stdout)
    print(flags, result)
    assert "error" not in result and result["pass"] == (done.returncode == 0)
    return result


def test_demo_with_secure_aggregation_and_privacy(small_fashion):
    result = demo("--secure --dp --workers=2 --rounds=5 --sites=80 "
                  "--per-round=40 --servers=2 --shards=4 "
                  f"--data={small_fashion}")
    assert result["server_killed"] and result["dropouts"] > 0
    assert 0 < result["epsilon"] <= 8 and result["metric"] > 0.3


@pytest.mark.parametrize("partition, accuracy",
                         [("iid", 0.831), ("dirichlet", 0.826)])
def soak_reference_accuracy(partition, accuracy):
    result = demo("--lr=0.01 --sites=100 --per-round=10 --local-epochs=5 "
                  "--rounds=60 --dropout=0 --workers=2 "
                  f"--partition={partition}")
    assert result["metric"] == pytest.approx(accuracy, abs=0.02)


def soak_the_median_resists_attackers():
    clean = demo("--workers=2")["metric"]
    assert demo("--workers=2 --attackers=5")["metric"] < 0.5
    robust = demo("--workers=2 --attackers=5 --reducer=median")["metric"]
    assert robust > clean - 0.03


def test_a_regression_predicts_without_the_job_file(worker, tmp_path):
    job = {"federated": {"sites": 1, "rounds": 3}, "local": {"epochs": 20},
           "model": {"kind": "logistic", "task": "regression", "buckets": 1000},
           "optimizer": {"rule": "sgd", "lr": 0.5}}
    site = worker("a", rows="low,2\nhigh,5\n", **job)
    assert "held_out_rmse" in output(
        worker("", "--save-weights=m.safetensors", **job))
    output(site)
    scores = subprocess.check_output(
        [binary("paramo-worker"), "--predict=a/data.csv",
         "--load-weights=owner/m.safetensors"], cwd=tmp_path).split()
    assert list(map(float, scores[:2])) == pytest.approx([2, 5], abs=0.01)
