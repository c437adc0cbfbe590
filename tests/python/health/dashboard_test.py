"""The dashboard of real clusters, in headless Chromium."""

import base64
import json
import os
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

import paramo
from dashboard_support import request, start_browser
from paramo.internal import Membership
from support.snapshots import cli
from support.storage_cluster import StartFailed, StorageCluster
from support.versions import make_model
from support.waiting import wait_until

# Selenium 4.8 and later deprecate different parts of each other's API.
pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")

MARKUP = "<img src=x onerror=alert(1)><b>é"
PASSWORD = "correct-horse-battery"
# Calls back once the condition holds, or after a second.
AWAIT = """
const done = arguments[0], end = performance.now() + 1000;
(function check() {{
  const holds = Boolean({condition});
  if (holds || performance.now() > end) done(holds);
  else setTimeout(check, 100);
}})();
"""


class Page:
    def __init__(self, browser):
        self.browser = browser
        self._url = None

    def open(self, url):
        """Keeps a page that is open already, since it refreshes itself."""
        if url.partition("#")[0] != self._url:
            self.browser.get("about:blank")
            self.browser.get_log("browser")
            self.browser.get(url)
            self._url = url.partition("#")[0]

    def forget(self):
        """Makes the next `open` load its page."""
        self._url = None

    def value(self, expression):
        return self.browser.execute_script(f"return {expression}")

    def count(self, selector):
        return self.value(f"document.querySelectorAll('{selector}').length")

    def wait(self, condition):
        script = AWAIT.format(condition=condition)
        wait_until(lambda: self.browser.execute_async_script(script))

    def expect_point(self, chart, condition):
        self.wait(f"Chart.getChart('{chart}')?.data.datasets[0]?.data"
                  f".some(({{y}}) => {condition})")

    def expect(self, name, text):
        content = f"document.getElementById('{name}').innerText"
        try:
            self.wait(f"{content}.includes({json.dumps(text)})")
        except AssertionError:
            pytest.fail(f"{text!r} is not in {self.value(content)!r}; "
                        f"console: {self.browser.get_log('browser')}")


@pytest.fixture(scope="module")
def page():
    with start_browser() as browser:
        yield Page(browser)


def test_training_is_plotted_and_the_straggler_is_named(page, local):
    def train(slow):
        with (paramo.connect(local.address) as cluster,
              cluster.job("uneven", workers=2, lease=30) as job):
            table = cluster.table("items", dim=4)
            ranks[slow] = job.rank
            while not finished:
                with job.measure("input"):
                    time.sleep(0.3 * slow)
                table.push(np.arange(8), table.pull(np.arange(8)) + 1)
                job.clock(8, loss=1 + slow)

    ranks, finished = {}, False
    page.open(local.dashboard_url + "#uneven")
    page.expect("health", "Healthy")
    with ThreadPoolExecutor() as pool:
        workers = pool.map(train, [False, True])
        try:
            wait_until(lambda: True in ranks)
            page.expect("bottleneck", f"input on worker {ranks[True]}")
            page.expect("tables", "items\tkeys × 4\tsgd")
            page.expect_point("loss", "y === 1.5")
            page.expect_point("throughput", "y > 0")
            page.expect_point("traffic", "y > 0")
            page.expect("servers", "B/s")
        finally:
            finished = True
        list(workers)
    assert page.count("#workers .bar span") == 2 * 5
    assert page.count("#servers .primary") == 8
    assert page.count("#servers .backup") == 8
    loaded = page.value(
        "performance.getEntriesByType('resource').map(r => r.name)")
    assert local.dashboard_url + "chart.js" in loaded
    assert all(url.startswith(local.dashboard_url) for url in loaded)
    assert page.browser.get_log("browser") == []


def test_the_runs_of_a_model_are_drawn_together(page, local, cluster):
    rows = make_model(cluster, "daily", rows=1500)
    for number, day in enumerate(["monday", MARKUP], 1):
        with cluster.job("daily-job", sync=paramo.Async()) as job:
            Membership(job).name_run("daily", day)
            job.report(loss=1 / number, examples=7)
            job.report_metrics({"auc": number / 4, "recall": number})
        cluster.delete_job("daily-job")
    rows.pull(np.arange(1500))
    page.forget()
    page.open(local.dashboard_url + "#daily")
    page.expect("runs", f"{MARKUP} run ")
    page.expect("runs", "\t1\t7\t1\t0.25\t1")
    page.expect("job", "daily-job (ended)")
    curves = "Chart.getChart('{}').data.datasets.map(x => [x.label, x.data])"
    assert page.value(curves.format("loss")) == [
        [MARKUP, [{"x": 1, "y": 0.5}]], ["monday", [{"x": 1, "y": 1}]]]
    page.browser.find_element("css selector", "option[value=recall]").click()
    page.expect_point("held-out", "y === 2")
    page.wait("/daily.rows.*\\t1.5K\\t[0-9.]+ [KM]iB\\t100%/"
              ".test(document.getElementById('tables').innerText)")
    assert page.count("main img") == 0
    assert page.browser.get_log("browser") == []
    cluster.models.delete("daily")
    page.forget()


def test_servers_are_shown_with_their_names(page, tmp_path):
    flags = ["--dashboard-listen=127.0.0.1:0"]
    with StorageCluster(tmp_path, flags=["--name=east-a"],
                        coordinator_flags=flags) as nodes:
        nodes.start()
        page.open(re.search(r"http://\S+", nodes.output("coordinator"))[0])
        page.expect("servers", "1 east-a")
        page.expect("events", "Server 1 (east-a) is up")


def test_users_text_stays_text(page, local, cluster, table, tmp_path):
    with pytest.raises(ValueError, match="img"), cluster.job("broken") as job:
        job.clock(loss=float("nan"))
        raise ValueError(MARKUP[:-1])
    with cluster.job("newer") as job:
        job.clock()
    cluster.snapshot("first", tmp_path / MARKUP, tables=[table.name])
    page.open(local.dashboard_url)
    page.expect("snapshots", MARKUP)
    page.browser.find_element("css selector", "option[value=broken]").click()
    page.expect("workers", MARKUP[:-1])
    page.expect("workers", "NaN")
    assert page.count("main img") == 0
    assert page.browser.get_log("browser") == []


def test_models_are_listed_with_their_tables(page, local, cluster):
    for name in ("shop", "shop.v2"):
        paramo.Records(cluster, f"{name}.model").commit({"manifest": b"{}"})
    for name in ("plain.model", "shop.rows.items", "shop.v2.0.0"):
        cluster.table(name, dim=4)
    page.open(local.dashboard_url)
    page.expect("models", "shop\t2 tables shop.model, shop.rows.items")
    page.expect("models", "shop.v2\t2 tables shop.v2.0.0, shop.v2.model")
    assert page.count("#models tr") == 3
    assert page.browser.get_log("browser") == []


def test_quotas_are_listed_with_their_use(page, local, cluster):
    rows = cluster.table("team.rows", dim=8)
    rows.push(np.arange(32), np.ones((32, 8), np.float32))  # of 64 bytes each
    cli(local, "quota", "set", "team.", "--bytes=1KiB")
    page.open(local.dashboard_url)
    page.expect("quotas", "team.\t2 KiB of 1 KiB\t0 B/s (no limit)\tfull")
    cli(local, "quota", "remove", "team.")
    page.wait("document.getElementById('quotas').parentNode.hidden")
    page.expect("health", "Healthy")
    assert page.browser.get_log("browser") == []


def test_versions_are_listed_with_metrics_and_aliases(page, local, cluster,
                                                      tmp_path):
    def texts(selector):
        return page.value(
            "[...[...document.querySelectorAll('.model')]"
            ".find(x => x.textContent.startsWith('ranker '))"
            f".querySelectorAll('{selector}')].map(x => x.textContent)")

    def column(number):
        return texts(f"td:nth-child({number})")

    store = tmp_path / MARKUP
    make_model(cluster, "ranker")
    cluster.models.publish("ranker", store, metrics={"auc": 0.625})
    versions = paramo.Versions("ranker", store)
    versions.promote(1)
    for _ in range(11):
        cluster.models.publish("ranker", store, notes=f"note {MARKUP}",
                               metrics={MARKUP: 2, "__proto__": 3, "auc": 0.75})
    versions.promote(12, alias="canary")
    page.open(local.dashboard_url)
    page.expect("versions", f"ranker 11 of 12 versions in {store}")
    page.expect("versions", f"note {MARKUP}")
    page.expect("versions", "canary")
    assert column(1) == [*map(str, range(12, 2, -1)), "1"]
    assert column(2) == ["canary", *[""] * 9, "production"]
    assert texts(".metric") == [MARKUP, "__proto__", "auc"]
    assert column(8) == ["3"] * 10 + ["–"]
    assert column(9) == ["0.75"] * 10 + ["0.625"]

    (store / "models/ranker/registry" / ("f" * 16)).write_text("damaged")
    page.expect("versions", "f" * 16)
    assert len(column(1)) == 11
    assert page.count("main img") == 0
    assert page.browser.get_log("browser") == []
    cluster.models.delete("ranker")


def test_remaining_moves_are_shown(page, local):
    """Adds moves to the state, since those of empty shards end at once."""
    page.open(local.dashboard_url)
    page.forget()
    page.browser.execute_script("""
        const original = fetch;
        window.fetch = async (url, options) => {
          const response = await original(url, options);
          if (url.pathname !== '/api/overview') return response;
          const overview = await response.json();
          overview.state.moves = {replicas: 9, copying: 4, primaries: 5};
          return Response.json(overview);
        };
        """)
    page.expect("moves", "replicas 9 (4 being copied), primaries 5.")


def test_storage_state_is_shown_per_server(page, local):
    """Replaces the servers' figures, since no load holds a fixed pressure."""
    def show(*states):
        common = {"disk_free_bytes": 2**30, "resident_memory_bytes": 2**20}
        servers = [
            {"server": number, "rows": 0, "metrics": {
                f"paramo_{name}": x for name, x in (common | state).items()}}
            for number, state in enumerate(states, 1)]
        page.browser.execute_script("window.figures = arguments[0]", servers)

    page.open(local.dashboard_url)
    page.forget()
    show({"storage_pressure": 0}, {"storage_pressure": 0.4})
    page.browser.execute_script("""
        const original = fetch;
        window.fetch = async (url, options) => url.pathname === '/api/servers'
          ? Response.json({servers: window.figures})
          : original(url, options);
        """)
    page.expect("servers", "ok 1 GiB free")
    page.expect("servers", "pacing pushes pressure 40%")
    show({"storage_pressure": 1}, {"storage_pressure": 1, "disk_full": 1})
    page.expect("servers", "refusing pushes")
    page.expect("servers", "disk full")
    show({})  # a server of release 0.2.0
    page.expect("servers", "1 MiB\t–")
    assert page.browser.get_log("browser") == []


def test_failures_are_shown_for_a_tls_cluster(page):
    with paramo.LocalCluster(servers=2, tls=True) as local:
        page.open(local.dashboard_url)
        page.expect("servers", "MiB")
        page.expect("health", "Healthy")
        os.kill(local.processes[1]["pid"], signal.SIGKILL)
        page.expect("events", "Failover from server 1: ")
        page.expect("health", "Degraded")
        page.expect("problems", "8 of 8 shards have fewer than 2 replicas")
        page.expect("problems", f"down: {local.processes[1]['address']}")
        os.kill(local.processes[2]["pid"], signal.SIGKILL)
        page.expect("problems", "0 of 8 serving, 8 offline")
        page.expect("health", "Critical")
        wait_until(lambda: page.count("#servers .primary") == 0)
    page.expect("health", "Disconnected")


def test_password_protects_every_path(page, tmp_path, monkeypatch):
    def status(password, path=""):
        token = base64.b64encode(f"any:{password}".encode()).decode()
        return request(url + path, Authorization=f"Basic {token}",
                       Host="paramo.example")[0]

    file = tmp_path / "password"
    file.write_text(PASSWORD + "\r\n", encoding="utf-8-sig")
    monkeypatch.setenv("PARAMO_DASHBOARD_PASSWORD_FILE", str(file))
    with paramo.LocalCluster() as local:
        url = local.dashboard_url
        for path in ("", "main.js", "api/overview", "api/servers",
                     "api/health"):
            assert request(url + path)[0] == 401
            assert status(PASSWORD, path) == 200
        for wrong in ("", PASSWORD[:-1], PASSWORD + "x", PASSWORD.upper()):
            assert status(wrong) == 401
        page.open(url.replace("//", f"//any:{PASSWORD}@"))
        page.expect("health", "Healthy")
        file.write_text("another: pässword")
        assert (status(PASSWORD), status("another: pässword")) == (401, 200)
        file.write_text("")
        assert status("") == 503


@pytest.mark.parametrize(("password", "error"), [
    (None, "add --dashboard-password-file"), ("short", "at least 12")])
def test_other_addresses_need_a_password(tmp_path, monkeypatch, password,
                                         error):
    monkeypatch.setenv("PARAMO_DASHBOARD_LISTEN", "0.0.0.0:0")
    monkeypatch.setenv("PARAMO_INSECURE_LISTEN", "true")
    if password:
        (tmp_path / "password").write_text(password)
        monkeypatch.setenv("PARAMO_DASHBOARD_PASSWORD_FILE", "password")
    with (StorageCluster(tmp_path) as cluster,
          pytest.raises(StartFailed, match=error)):
        cluster.start()


def test_only_local_reads_are_served(local):
    url = local.dashboard_url
    assert request(url, "POST")[0] == 405
    assert request(url + "missing")[0] == 404
    assert request(url, Host="other.example")[0] == 403
    assert request(url, Host="localhost:8080")[0] == 200
    assert "Permission is hereby" in request(url + "chart-license.txt")[1]
