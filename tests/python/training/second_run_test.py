"""A worker says when it continues a stored model, and how to start over."""

import os
import re
import subprocess
from pathlib import Path

import pytest
from support.fashion import copy_fashion
from support.launch import run, write_job

from paramo.local import binary

CONTINUING = "continuing the stored model"


@pytest.fixture(autouse=True)
def environment(tmp_path, monkeypatch, address):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PARAMO_ADDRESS", address)
    monkeypatch.setenv("PATH", str(Path(binary("paramo")).parent), os.pathsep)


def train(flags="", status=0):
    return run(f"paramo-worker --job=job.yaml {flags}", status)


def advice_in(log):
    return re.search(r"(?:start over|new model).* `(paramo .*|for .*)`", log)[1]


def test_a_deleted_job_leaves_its_model_to_the_next(name):
    write_job(job=name)
    assert CONTINUING not in train()
    run(f"paramo job delete {name}")
    write_job(job=name, sync="async")
    log = train("--save-weights=m.npz")
    assert f"{CONTINUING} {name};" in log
    assert CONTINUING not in train("--load-weights=m.npz")

    assert advice_in(log) == f"paramo model delete {name} --yes"
    run(advice_in(log))
    assert CONTINUING not in train()


def test_a_model_without_a_manifest_can_also_start_over(name):
    copy_fashion(Path(), train=200, test=100)
    images = {"format": "idx", "dir": ".", "file": None}
    write_job(
        images | {"label": None, "categorical": None},
        job=name,
        model={"kind": "mlp", "layers": [784, 4, 10]},
    )
    assert CONTINUING not in train()
    subprocess.run(["sh", "-ec", advice_in(train())], check=True)
    assert CONTINUING not in train()


@pytest.mark.parametrize(
    ("data", "lr"), [({"scaling": "log"}, 0.1), ({"scaling": "standard"}, 0.2)]
)
def test_one_command_makes_way_for_other_settings(name, data, lr):
    price = {"numeric": "price", "scaling": "standard"}
    write_job(price, job=name)
    train()
    write_job(price | data, job=name, optimizer={"rule": "adagrad", "lr": lr})
    advice = advice_in(train(status=1))
    assert advice == f"paramo model delete {name} --yes"
    run(advice)
    train()


def test_a_misspelt_model_is_not_blamed_on_an_old_release(name):
    write_job(job=name)
    train()
    error = run(f"paramo-worker --predict=in.csv --model={name}x", status=1)
    assert re.search(rf"no model is named {name}x; .* are .*\b{name}\b", error)
    assert "release" not in error
