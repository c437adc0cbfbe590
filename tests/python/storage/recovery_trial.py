"""Injects one fault at a time, and judges the cluster by its guarantees."""

import collections
import contextlib
import dataclasses
import random

from recovery_hosts import Harm, HostCluster
from recovery_ledger import Ledger
from support.background import Background
from support.storage_cluster import CLI_PERIOD
from support.waiting import TIMEOUT, wait_until

import paramo

DAY = 86_400
DURABILITIES = ["synced", "logged", "replicated"]  # strongest first
# A table may lose pushes if all in-sync replicas suffer at least this harm.
LOSES_FROM = {"synced": Harm.OLDER, "logged": Harm.REMOUNT,
              "replicated": Harm.CRASH}


@dataclasses.dataclass
class Fault:
    harms: dict[str, Harm]  # by process
    wrong_date: tuple[str, int] | None = None  # a process, and its error in s

    def __str__(self):
        parts = [f"{name} {harm.name}" for name, harm in self.harms.items()]
        if self.wrong_date:
            name, offset = self.wrong_date
            parts.append(f"{name} {offset // DAY:+} days")
        return ", ".join(parts)


@dataclasses.dataclass
class Outcome:
    reported: set[str]  # the tables in `paramo cluster losses`
    needed_operator: bool


class Trial(contextlib.ExitStack):
    """Owns a cluster and a ledger for each table. `counts` has its totals."""

    def __init__(self, root, calendar_library, seed, *, servers, replicas,
                 recovers=False, file_system="ext4"):
        """`recovers` stands for --recover-after-power-loss."""
        super().__init__()
        self.random = random.Random(seed)
        self.replicas, self.recovers = replicas, recovers
        self.ledgers, self.counts = [], collections.Counter()
        self.cluster = self.enter_context(HostCluster(
            root, calendar_library, servers=servers, file_system=file_system))
        self.background = Background(self.cluster)

    def start(self):
        self.cluster.create(f"--replicas={self.replicas}",
                            *["--recover-after-power-loss"] * self.recovers)

    def add_table(self, name, **options):
        self.ledgers.append(Ledger(self.cluster, name, **options))
        self.callback(self.ledgers[-1].close)
        self.ledgers[-1].push()

    def run(self, fault):
        """Returns once the cluster is whole again, and has been checked."""
        self._prepare(fault)
        at_risk = self._strike(fault)
        in_sync = self.cluster.list_in_sync()
        harms = self._restart(fault)
        by_shard = [[harms.get(name, Harm.NONE) for name in names]
                    for names in in_sync]
        waiting = {shard for shard, suffered in enumerate(by_shard)
                   if self._needs_operator(suffered)}
        self._recover(waiting)
        errors = self._finish_pushes()
        self.cluster.settle()
        if fault.wrong_date:
            self._train_with_wrong_date(fault.wrong_date[0])
        losses = self._take_losses([min(suffered) for suffered in by_shard])
        assert losses or waiting or not errors, errors
        self._check_replicas(at_risk, losses, by_shard)
        self.counts.update(faults=1, operator_recoveries=bool(waiting),
                           reported_losses=len(losses))
        return Outcome({name for loss in losses for name in loss["tables"]},
                       needed_operator=bool(waiting))

    def _prepare(self, fault):
        """Leaves some pushes flushed, some written back and some in memory."""
        if fault.wrong_date and fault.wrong_date[0] not in fault.harms:
            self.cluster.set_date(*fault.wrong_date)
        self._push_some()
        is_flushed = self.random.random() < 0.5
        if is_flushed:
            self.background.finish("flushes")
        for ledger in self.ledgers:
            if is_flushed or ledger.durability == "synced":
                ledger.note_safe()
        for name, harm in fault.harms.items():
            if harm >= Harm.OLDER:
                self.cluster.copy_directory(name)
        self._push_some()
        if Harm.OLDER in fault.harms.values():
            self._await_position_reports()
        for host in self.cluster.hosts.values():
            if self.random.random() < 0.5:
                host.write_back()
        self._push_some()

    def _push_some(self):
        # A push to a `synced` table also syncs the earlier pushes to others.
        for ledger in self.random.sample(self.ledgers, len(self.ledgers)):
            for _ in range(self.random.randint(1, 8)):
                ledger.push()

    def _await_position_reports(self):
        """Ends the window in which older directories can go unnoticed."""
        def have_reported():
            self.ledgers[0].push()  # an idle server reports less often
            # The first report may have been collected before the hold.
            return all(hold.held.count(self.cluster.processes[name].pid) >= 2
                       for name in self.cluster.servers)

        self.background.wait_for_backups()
        with self.cluster.faults.hold("server.positions.reported") as hold:
            wait_until(have_reported, period=0.1)

    def _strike(self, fault):
        """Strikes during pushes, and returns the pushes at risk by table."""
        self._start_pushes(4)
        if fault.harms:
            self.cluster.strike(fault.harms)
        at_risk = {ledger.name: ledger.at_risk() for ledger in self.ledgers}
        if fault.wrong_date and fault.wrong_date[0] in fault.harms:
            self.cluster.set_date(*fault.wrong_date)
        self._start_pushes(1)
        # Only an orderly stop stores the latest positions.
        if Harm.OLDER in fault.harms.values() and self.random.random() < 0.3:
            self.cluster.terminate("coordinator")
        self.cluster.start_coordinator()
        return at_risk

    def _start_pushes(self, count):
        for ledger in self.ledgers * count:
            ledger.start_push()

    def _restart(self, fault):
        """Starts the servers together or in turn, and returns their harms."""
        harms = dict(fault.harms)
        victims = [name for name in self.cluster.servers if name in harms]
        self.random.shuffle(victims)
        if self.random.random() < 0.5:
            for name in victims:
                self.cluster.launch(name)
        for name in victims:
            self.cluster.launch(name)
            if self.cluster.await_server(name):
                assert harms[name] == Harm.OLDER, f"{name} was refused"
                harms[name] = Harm.RESTORED
        return harms

    def _needs_operator(self, suffered):
        """Takes the harms of a shard's in-sync replicas."""
        least = min(suffered)
        if self.replicas == 1 or all(
                least < LOSES_FROM[one.durability] for one in self.ledgers):
            return False
        if Harm.RESTORED in suffered or least == Harm.OLDER:
            return True
        return least != Harm.CRASH and not self.recovers

    def _recover(self, waiting):
        wait_until(lambda: self.cluster.list_offline() == waiting, CLI_PERIOD)
        if waiting:
            report = self.cluster.recover("--yes-lose-data")
            assert {one["shard"] for one in report["shards"]} == waiting

    def _finish_pushes(self):
        """The second round finds the sessions that ended without a push."""
        errors = []
        for ledger in self.ledgers:
            errors += ledger.finish_pushes()
            ledger.start_push()
            errors += ledger.finish_pushes()
        return errors

    def _train_with_wrong_date(self, name):
        def names_outlier():
            return "days" in self.cluster.find_problems().get("dates", "")

        wait_until(names_outlier, CLI_PERIOD)
        for shard, replicas in enumerate(self.cluster.list_in_sync()):
            if name in replicas[1:]:
                self.cluster.lead(shard, name)
        self._push_some()
        self.background.finish("trimming")
        self.cluster.set_date(name, 0)
        wait_until(lambda: not names_outlier(), CLI_PERIOD)
        self.background.finish("trimming")

    def _take_losses(self, least_harms):
        """Acknowledges the records, which may name no shard without cause."""
        problems = self.cluster.find_problems()
        losses = self.cluster.cli("cluster", "losses", "--acknowledge")
        assert "conflicts" not in problems, problems
        assert ("losses" in problems) == bool(losses), (problems, losses)
        threshold = min(LOSES_FROM[one.durability] for one in self.ledgers)
        for loss in losses:
            assert all(least_harms[shard] >= threshold
                       for shard in loss["shards"]), loss
        return losses

    def _check_replicas(self, at_risk, losses, by_shard):
        """Reads from the primaries, and expects the same from each backup."""
        with self._connect() as client:
            for ledger in self.ledgers:
                excused = {
                    shard for loss in losses if ledger.name in loss["tables"]
                    for shard in loss["shards"]
                    if min(by_shard[shard]) >= LOSES_FROM[ledger.durability]}
                self.counts[f"missing_{ledger.durability}"] += ledger.check(
                    client, at_risk[ledger.name], excused)
        in_sync = self.cluster.list_in_sync()
        for place in range(1, self.replicas):
            for shard, replicas in enumerate(in_sync):
                self.cluster.lead(shard, replicas[place % len(replicas)])
            with self._connect() as client:
                for ledger in self.ledgers:
                    ledger.check(client)

    def _connect(self):
        return paramo.connect(
            self.cluster.address, timeout=TIMEOUT, deadline=TIMEOUT)
