"""The README's commands work. docs_test.py runs its Python program."""

import os
import re
import shlex
import shutil
import subprocess
import urllib.request

import pytest
import yaml
from docs.one_shell import run, with_free_port
from support.manual_blocks import SOURCE, blocks, read
from support.processes import THRIFTY_GO, spawn
from support.terminal import BUILD
from support.toolchain import TOOLCHAIN
from support.waiting import TIMEOUT


def section(title):
    return read("README.md").split(f"\n## {title}\n")[1].split("\n## ")[0]


def test_the_local_cluster_prints_its_dashboard(tmp_path):
    (tmp_path / "build").mkdir()
    (tmp_path / "build/release").symlink_to(BUILD)
    (block,) = blocks(section("A local cluster and its dashboard"))
    with spawn(
        shlex.split(block.code),
        cwd=tmp_path,
        env={"PATH": os.defpath, "TMPDIR": str(tmp_path)},
        stdout=subprocess.PIPE,
        text=True,
    ) as dev:
        try:
            line = next(x for x in dev.stdout if x.startswith("Dashboard: "))
            direct = urllib.request.ProxyHandler({})
            client = urllib.request.build_opener(direct)
            with client.open(line.split()[1], timeout=TIMEOUT) as page:
                assert b"Paramo" in page.read()
        finally:
            dev.terminate()
            dev.communicate(timeout=TIMEOUT)


def test_the_virtual_environment_finds_the_package(tmp_path):
    (tmp_path / "build").mkdir()
    (tmp_path / "build/release").symlink_to(BUILD)
    setup = blocks(section("From Python"))[0]
    # These need a network, or build the tree under test.
    code = re.sub(r"(?m)^(sudo|ninja|pip) .*\n", "", setup.code)
    code += """
        command -v pip paramo
        python -c 'import importlib.util as util
print(util.find_spec("paramo").origin)'
    """

    output = run([setup._replace(code=code)], tmp_path, path=[])

    assert output.split() == [
        f"{tmp_path}/build/venv/bin/pip",
        f"{tmp_path}/build/release/bin/paramo",
        f"{tmp_path}/build/release/python/paramo/__init__.py",
    ]


def test_the_programs_train_and_the_cpp_program_pushes(tmp_path):
    (tmp_path / "build").mkdir()
    (tmp_path / "build/release").symlink_to(BUILD)
    (tmp_path / "client").symlink_to(SOURCE / "client")
    text = section("Run the programs") + section("From C++")
    # The tree under test is already built.
    text = text.replace("ninja -C build/release paramo_client\n", "")
    (stop,) = re.findall("`(kill .*?)`", text)
    text += f"\n```sh\nparamo job describe fashion\n{stop}\nwait\n```"

    output = run(blocks(with_free_port(text, 7700, 7780)), tmp_path, TOOLCHAIN)

    (shown,) = re.findall("// (.*)", text)
    assert shown in output.splitlines()
    assert float(re.search(r"accuracy +(0\.\d+)", output)[1]) > 0.75


@pytest.mark.skipif(not shutil.which("helm"), reason="helm is not installed")
def test_the_helm_release_runs_the_image_that_is_pushed():
    (block,) = blocks(section("On Kubernetes"))
    docker, install = block.code.replace("REGISTRY", "own.test").splitlines()
    dockerfile, built, pushed = re.fullmatch(
        r"DOCKER_BUILDKIT=1 docker build -f (\S+) -t (\S+) \."
        r" && docker push (\S+)",
        docker,
    ).groups()
    assert (SOURCE / dockerfile).exists() and built == pushed

    manifests = subprocess.check_output(
        shlex.split(install.replace("helm install", "helm template")),
        cwd=SOURCE,
        env=os.environ | THRIFTY_GO,
        timeout=TIMEOUT,
    )

    sets = {
        item["metadata"]["name"]: item["spec"]
        for item in yaml.safe_load_all(manifests)
        if item["kind"] == "StatefulSet"
    }
    pods = {name: spec["replicas"] for name, spec in sets.items()}
    assert pods == {"paramo-coordinator": 1, "paramo-server": 3}
    for spec in sets.values():
        (container,) = spec["template"]["spec"]["containers"]
        assert container["image"] == pushed
