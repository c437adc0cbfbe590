"""What health checks and `paramo doctor` report as processes start and stop."""

import contextlib
import json
import os
import signal
import socket
import subprocess

import pytest
from dashboard_support import request
from support.processes import started
from support.storage_cluster import CLI_PERIOD
from support.waiting import TIMEOUT, wait_until

import paramo
from paramo.local import binary

grpc = pytest.importorskip("grpc", reason="grpcio is not installed")

# Serialized grpc.health.v1.HealthCheckResponse messages.
SERVING = b"\x08\x01"
NOT_SERVING = b"\x08\x02"


@pytest.fixture
def exit_stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def addresses(exit_stack):
    """A port per role, kept bound so that no other test is given it."""
    found = {}
    for role in ("coordinator", "server"):
        holder = exit_stack.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        found[role] = f"127.0.0.1:{holder.getsockname()[1]}"
    return found


@pytest.fixture
def start(exit_stack, addresses, tmp_path):
    def start(role, *flags):
        flags += (("--coordinator", addresses["coordinator"])
                  if role == "server" else ("--servers", "1", "--shards", "4"))
        return exit_stack.enter_context(started(
            [binary(f"paramo-{role}"), "--listen", addresses[role],
             "--data-dir", tmp_path / role, *flags]))

    return start


def health(address):
    options = [("grpc.enable_http_proxy", 0)]
    with grpc.insecure_channel(address, options) as channel:
        check = channel.unary_unary("/grpc.health.v1.Health/Check")
        return check(b"", timeout=60, wait_for_ready=True)


def doctor(address):
    """Returns the exit status and what was found about the shards."""
    done = subprocess.run(
        [binary("paramo"), "doctor", "--address", address, "--output", "json"],
        capture_output=True)
    found = {row["check"]: row["found"] for row in json.loads(done.stdout)}
    return done.returncode, found.get("shards")


def test_a_server_is_serving_only_after_registration(start, addresses):
    start("server")
    assert health(addresses["server"]) == NOT_SERVING
    start("coordinator")
    for address in addresses.values():
        wait_until(lambda address=address: health(address) == SERVING)


def test_sigterm_cancels_registration(start, addresses, tmp_path, capfd):
    server = start("server", "--ready-file", tmp_path / "ready")
    health(addresses["server"])
    server.terminate()
    assert server.wait(TIMEOUT) == 0  # a registration that times out gives 1
    assert "stopped before registering" in capfd.readouterr().err
    assert not (tmp_path / "ready").exists()

    start("coordinator")
    start("server")
    wait_until(lambda: health(addresses["server"]) == SERVING)


def test_doctor_fails_unless_every_shard_is_served(start, addresses):
    address = addresses["coordinator"]
    start("coordinator")
    wait_until(lambda: doctor(address)
               == (1, "0 of 4 serving, 4 without a primary"), CLI_PERIOD)
    server = start("server")
    wait_until(lambda: doctor(address) == (0, "4 of 4 serving"), CLI_PERIOD)
    server.kill()
    wait_until(lambda: doctor(address) == (1, "0 of 4 serving, 4 offline"),
               CLI_PERIOD)


def reports(local):
    """Returns the problems by check, of doctor, status and the dashboard."""
    def cli(command):
        return json.loads(subprocess.run(
            [binary("paramo"), command, "--address", local.address,
             "--tls-dir", local.tls_dir, "--output", "json"],
            capture_output=True).stdout)

    rows = cli("doctor")
    rows = rows[[row["check"] for row in rows].index("cluster"):]
    page = json.loads(request(local.dashboard_url + "api/health")[1])
    return [{row["check"]: row["found"] for row in problems
             if row["verdict"] != "ok"}
            for problems in (rows, cli("status")["problems"], page["problems"])]


def test_doctor_status_and_dashboard_report_the_same_problems(tmp_path):
    def expect(**texts):
        wait_until(lambda: all(
            found.keys() == texts.keys()
            and all(text in found[check] for check, text in texts.items())
            for found in reports(local)), CLI_PERIOD)

    with (paramo.LocalCluster(servers=2, tls=True) as local,
          paramo.connect(local) as cluster):
        expect()
        cluster.table("t", dim=1)
        (tmp_path / "file").touch()
        cluster.set_snapshot_schedule("nightly", tmp_path / "file", every=60)
        subprocess.run([binary("paramo"), "certs", "init", "--days", "1",
                        os.path.dirname(local.tls_dir)], check=True)
        dead, alive = local.processes[1:]
        os.kill(dead["pid"], signal.SIGKILL)
        expect(schedules="nightly", servers=f"down: {dead['address']}",
               certificates=f"tls.crt of {alive['address']} (1.0 days)",
               replicas="fewer than 2 replicas")


def test_doctor_fails_without_a_coordinator(start, addresses):
    coordinator = start("coordinator")
    start("server")
    both = ",".join(addresses.values())
    wait_until(lambda: doctor(both) == (0, "4 of 4 serving"), CLI_PERIOD)
    with paramo.connect(addresses["coordinator"], timeout=TIMEOUT) as cluster:
        cluster.table("t", dim=1)  # returns once the server has that state too
    coordinator.kill()
    wait_until(lambda: doctor(both) == (1, "4 of 4 serving"), CLI_PERIOD)


@pytest.mark.parametrize("role, advertise", [
    ("server", "0.0.0.0:7700"), ("server", "[0::0]:7700"),
    ("server", "127.0.0.1:0"), ("server", "localhost"),
    ("coordinator", "0.0.0.0:7700")])
def test_an_unusable_advertised_address_is_refused(start, capfd, role,
                                                   advertise):
    assert start(role, "--advertise", advertise).wait(TIMEOUT) == 1
    assert "--advertise" in capfd.readouterr().err


@pytest.mark.parametrize("variable, warns", [
    ("PARAMO_BIN", False), ("PARAMO_DIRR", True)])
def test_only_misspelled_variables_draw_a_warning(variable, warns):
    done = subprocess.run(
        [binary("paramo"), "dev", "--show-config"], check=True,
        env={**os.environ, variable: "x"}, capture_output=True, text=True)
    assert ("is not used" in done.stderr) == warns, done.stderr
