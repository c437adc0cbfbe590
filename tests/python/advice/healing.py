"""An operator who repairs a cluster only by doing what the cluster advises."""

import json
import re
import time

from counted_load import ALL_KEYS
from operated_site import Fault
from support.storage_cluster import CLI_PERIOD

import paramo

_BOUND_SECONDS = 180
# An operator reacts only to advice that is still there at a second look.
_REACTION_SECONDS = 1
SERVERS_MAX = 6


class Healer:
    def __init__(self, site, random):
        self._site, self._cluster, self._random = site, site.cluster, random
        # A phrase of the advice, and what it makes the operator do.
        self._remedies = {
            "retire them with `paramo server drain`": self._drain_lost,
            "add a server, undrain one, or": self._match_replicas,
            "give the zones equally many servers": self._even_out_zones,
            "give the hosts equally many servers": self._move_to_new_host,
            "start them on empty data directories": self._empty_refused,
            "`paramo cluster recover": self._recover,
            "--acknowledge": self._acknowledge,
            "`paramo cluster resolve": self._resolve_conflicts,
        }

    def heal(self):
        """Ends the faults, and returns when the cluster is ready and exact."""
        self._cluster.resume()
        self._cluster.start()
        began, first_seen = time.monotonic(), {}
        while True:
            self.check_processes()
            problems, may_act = self._fetch_problems()
            if not problems and self._is_ready():
                break
            now = time.monotonic()
            assert now - began < _BOUND_SECONDS, self._describe(problems)
            first_seen = {
                x["advice"]: first_seen.get(x["advice"], now) for x in problems
            }
            due = [
                x
                for x in problems
                if now - first_seen[x["advice"]] >= _REACTION_SECONDS
            ]
            for problem in due if may_act else []:
                self._follow(problem, problems)
                first_seen[problem["advice"]] = time.monotonic()
            time.sleep(CLI_PERIOD)
        with self._site.load.held():
            self._site.check_rows()
            self._site.faults.clear()
            self._site.load.at_risk.clear()
        self._site.note(f"  healthy after {time.monotonic() - began:.1f} s")

    def check_processes(self):
        """A process may end only with advice that fits what happened to it."""
        self._site.load.raise_failure()
        for name, process in list(self._cluster.processes.items()):
            if process.poll() is None:
                continue
            last_words = self._cluster.output(name)[-1000:]
            del self._cluster.processes[name]
            if name in self._site.unmarked and "file RESTORED" in last_words:
                self._site.unmarked.remove(name)
                (self._cluster.root / name / "RESTORED").touch()
            else:
                assert "since it holds no tables" in last_words, (
                    f"{name} ended with {process.returncode}: {last_words}"
                )
                self._cluster.wipe(name)
            self._site.note("  followed the log of", name)
            self._cluster.start(name)

    def _fetch_problems(self):
        """Also returns whether every server has joined or been refused."""
        done = self._cluster.run("status", "--timeout=1s")
        if done.returncode:
            error = {"check": "status", "found": "", "verdict": "BAD"}
            return [{**error, "advice": done.stderr.strip()}], True
        status = json.loads(done.stdout)
        problems = status["problems"]
        up = {x["name"] for x in status["servers"] if x["status"] != "down"}
        absent = sorted(set(self._cluster.servers) - up)
        if absent and not problems:
            problems = [{"check": "test", "found": absent, "advice": "wait"}]
        refused = [x for x in problems if x["check"] == "other clusters"]
        return refused or problems, bool(refused) or not absent

    def _is_ready(self):
        return not self._cluster.say(
            "wait", "cluster", "--timeout=0s"
        ).returncode

    def _describe(self, problems):
        lists = [
            self._cluster.say(x, "list").stdout for x in ("server", "shard")
        ]
        return "\n".join([f"the advice leads nowhere: {problems}", *lists])

    def _follow(self, problem, problems):
        for phrase, remedy in self._remedies.items():
            if phrase in problem["advice"]:
                self._site.note(
                    f"  {problem['found'][:150]} -> {remedy.__name__[1:]}"
                )
                remedy(problem, problems)
                return

    def _drain_lost(self, *_):
        for server in self._cluster.ask("server", "list") or []:
            if server["server"] in self._site.lost and not server["drained"]:
                number = str(server["server"])
                self._cluster.run("server", "drain", number, "--within=0s")

    def _match_replicas(self, problem, _):
        undrained = self._cluster.list_undrained()
        if len(undrained) >= self._cluster.replicas:
            return
        drained = [x for x in self._cluster.servers if x not in undrained]
        if self._random.random() < 0.4:
            count = re.search(r"--replicas (\d+)", problem["advice"])[1]
            self._site.set_replicas(int(count))
        elif drained:
            self._cluster.run("server", "undrain", drained[0])
        else:
            self._site.add_server()

    def _even_out_zones(self, *_):
        undrained = self._cluster.list_undrained()
        sizes = self._cluster.count_by_zone(undrained)
        largest = max(sizes, key=sizes.get)
        excess = sizes[largest] - min(sizes.values())
        if excess > 0 and len(undrained) < SERVERS_MAX:
            self._site.add_server()
        elif excess > 1:
            zone_of = self._cluster.zone_of
            name = next(x for x in undrained if zone_of[x] == largest)
            self._cluster.run("server", "drain", name, "--within=0s")

    def _move_to_new_host(self, problem, _):
        """A host is known by its boot id, which all new servers share."""
        name = re.search(r"server-\d+", problem["found"])[0]
        self._cluster.stop(name)
        self._cluster.renew_boot_id(name)
        self._cluster.start(name)

    def _empty_refused(self, problem, _):
        for name in self._cluster.servers:
            address = re.escape(self._cluster.address_of(name))
            if re.search(rf"{address}\b", problem["found"]):
                self._cluster.stop(name)
                self._cluster.wipe(name)
                self._cluster.start(name)

    def _recover(self, problem, _):
        assert problem["check"] != "other clusters", problem
        if problem["check"] == "shards":
            self._compare_advice(problem)
        flags = []
        while True:
            done = self._cluster.run(
                "cluster", "recover", "--timeout=4s", *flags
            )
            self._site.note("    recover", *flags, done.stderr.strip()[:200])
            consent = self._choose_consent(done.stderr)
            if not done.returncode or consent in (None, *flags):
                return
            flags.append(consent)

    def _choose_consent(self, error):
        missing = re.search(
            r"from server ([\d, ]+), which .*--allow-missing", error
        )
        if missing:
            are_lost = set(map(int, missing[1].split(","))) <= self._site.lost
            return "--allow-missing-servers" if are_lost else None
        if "run again with --yes-lose-data" not in error:
            return None
        assert self._site.faults - {Fault.CRASH}, (
            f"a loss must be accepted after only {self._site.faults}"
        )
        return "--yes-lose-data"

    def _compare_advice(self, problem):
        """`doctor`, `wait` and a client must name the remedy of `status`."""
        said = {
            "doctor": self._cluster.say("doctor").stdout,
            "wait": self._cluster.say("wait", "cluster", "--timeout=0s").stderr,
            "client": self._try_pull(),
        }
        if problem in self._fetch_problems()[0]:
            for source, text in said.items():
                # Under load, a client may not even get its table in time.
                is_late = source == "client" and text is None
                assert is_late or "cluster recover" in text, f"{source}: {text}"

    def _try_pull(self):
        try:
            with paramo.connect(self._cluster.address, timeout=1) as client:
                table = client.table(self._site.load.tables[0])
                table.pull(ALL_KEYS, deadline=0.3)
        except paramo.ParamoError as error:
            return str(error) if "shard" in str(error) else None
        return "the pull has succeeded"

    def _acknowledge(self, _, problems):
        if all(problem["verdict"] != "BAD" for problem in problems):
            with self._site.load.held():
                self._site.check_rows()
                self._cluster.run("cluster", "losses", "--acknowledge")

    def _resolve_conflicts(self, problem, _):
        if Fault.OLDER_VOLUME in self._site.faults:
            # Nothing was pushed since the fault, so these copies lack nothing.
            server = re.search(r"server (\d+)", problem["found"])[1]
            choice = f"--server={server}"
        else:
            assert Fault.POWER_LOSS in self._site.faults, problem
            choice = "--primaries"
        self._cluster.run("cluster", "resolve", choice, "--yes-lose-data")
