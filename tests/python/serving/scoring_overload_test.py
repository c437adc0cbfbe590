"""Which requests for scores wait, and which are refused or dropped."""

import contextlib
import json
import re
import select
import socket
import time
from http.client import HTTPResponse

import pytest
from serving.scored_models import EXAMPLES, write_job
from support.fault_points import FaultPoints
from support.scoring import ScoringGroup, text_request
from support.serving import page, release, wrap_replica
from support.waiting import TIMEOUT, wait_until
from support.worker_runs import run

REQUEST = text_request(EXAMPLES)
TURNS = 2  # at this memory limit
FLAGS = ["--memory-limit=256MiB"]
HOUR = 3600 * 10**6


@pytest.fixture(scope="module")
def store(cluster, address, tmp_path_factory):
    folder = tmp_path_factory.mktemp("busy")
    run(write_job(folder, "busy"), f"--address={address}")
    release(cluster, "busy", folder / "store")
    return folder / "store"


@pytest.fixture
def faults(tmp_path, monkeypatch):
    with FaultPoints() as faults:
        monkeypatch.setenv("PARAMO_BIN", str(wrap_replica(faults, tmp_path)))
        yield faults


def with_timeout(micros):
    return REQUEST | {"parameters": {"timeout": micros}}


def connect(group):
    return socket.create_connection(group.http[0].split(":"), TIMEOUT)


def admitted(group):
    """The process refuses a socket that closes before it has read the owner."""
    link = connect(group)
    link.sendall(b"GET /v2/health/live HTTP/1.1\r\nHost: localhost\r\n\r\n")
    with HTTPResponse(link) as response:
        response.begin()
        assert json.loads(response.read()) == {"live": True}
    return link


def send(group, request, link=None):
    body = json.dumps(request)
    link = link or connect(group)
    head = f"Host: localhost\r\nContent-Length: {len(body)}\r\n"
    link.sendall(
        f"POST {group.path}/infer HTTP/1.1\r\n{head}\r\n{body}".encode()
    )
    return link


def receive(link):
    with link, HTTPResponse(link) as response:
        response.begin()
        return response.status, json.loads(response.read())


def count(group, outcome):
    text = page(group.metrics_addresses[0], "/metrics")[1]
    return int(re.search(rf'"Infer",outcome="{outcome}". (\d+)', text)[1])


@contextlib.contextmanager
def all_turns_taken(group, faults):
    with faults.hold("serve.score.running") as hold:
        links = [send(group, with_timeout(HOUR)) for _ in range(TURNS)]
        wait_until(lambda: len(hold.held) == TURNS)
        yield
    assert [receive(link)[0] for link in links] == [200] * TURNS


@pytest.mark.parametrize(
    ("flag", "hurried"), [("1h", with_timeout(20_000)), ("20ms", REQUEST)]
)
def test_a_request_waits_only_until_its_deadline(store, faults, flag, hurried):
    flags = [*FLAGS, f"--score-timeout={flag}"]
    with ScoringGroup("busy", store, flags=flags) as group:
        with all_turns_taken(group, faults):
            patient = send(group, with_timeout(HOUR))
            status, response = group.infer(hurried)
            assert status == 503
            assert response["error"].startswith("overloaded: more requests")
        assert receive(patient)[0] == 200
        assert count(group, "overloaded") == 1


def test_a_tiny_timeout_gets_its_scores_from_idle_shards(store):
    with ScoringGroup("busy", store, shards=2) as group:
        wanted = group.infer(REQUEST)
        assert wanted[0] == 200
        wait_until(lambda: group.infer(with_timeout(1)) == wanted)
        assert count(group, "late") == 1


def test_a_closed_client_is_dropped_but_not_one_that_stops_sending(
    store, faults
):
    with ScoringGroup("busy", store, flags=FLAGS) as group:
        wanted = group.infer(REQUEST)
        with all_turns_taken(group, faults):
            waiting = send(group, with_timeout(HOUR))
            waiting.shutdown(socket.SHUT_WR)
            # The process has noticed once it probes the connection.
            assert waiting.recv(10, socket.MSG_PEEK) == b"H"
        assert receive(waiting) == wanted

        with all_turns_taken(group, faults):
            send(group, with_timeout(HOUR), admitted(group)).close()
            wait_until(lambda: count(group, "cancelled") == 1)
            # That was a sign of overload, which this client must not renew.
            waiting = send(group, with_timeout(HOUR))
            waiting.shutdown(socket.SHUT_WR)
            assert waiting.recv(10, socket.MSG_PEEK) == b"H"
        assert receive(waiting) == wanted
        assert count(group, "ok") == 3 + 2 * TURNS


def test_requests_without_a_deadline_join_only_a_short_queue(store, faults):
    flags = [*FLAGS, "--score-timeout=1h"]
    with ScoringGroup("busy", store, flags=flags) as group:
        # Requests become so slow that 16 are more than 50 ms of work.
        for _ in range(4):
            with all_turns_taken(group, faults):
                time.sleep(0.05)
        with all_turns_taken(group, faults):
            assert group.infer(with_timeout(1))[0] == 503
            links = [send(group, REQUEST) for _ in range(20)]
            wait_until(lambda: len(select.select(links, [], [], 0)[0]) >= 4)
        statuses = sorted(receive(link)[0] for link in links)
        assert statuses == [200] * 16 + [503] * 4
