"""All combinations of the facts of a start, and what each one should take.

The expectations restate docs/train/resuming.md. They do not use the package.
"""

import itertools
from typing import NamedTuple

FACTS = {
    # Only the servers' placement changes with sync=, which gives it a job.
    "placement": ["servers", "job", "hybrid", "replicate", "external"],
    "stored": ["absent", "untrained", "unfinished", "finished"],
    "label": ["unlabelled", "same", "new"],
    "existing": [None, "resume", "adapt", "reset"],
    "loads": ["nothing", "model", "both"],
    "when": ["before", "after"],
    "rows": ["inline", "snapshots"],
    "connection": ["fresh", "used"],  # used: it has trained the stored model
}
# Scripts rarely load only the optimizer's state, which gets a smaller product.
ONLY_OPTIMIZER = FACTS | {
    "existing": [None, "reset"],
    "loads": ["optimizer"],
    "rows": ["inline"],
    "connection": ["fresh"],
}

# A letter names a source: the Script, the Cluster, or the checkpoint's File.
# The script has new moments, and starts at the beginning of the data. A dot
# keeps the earlier source. The columns are the weights of the tables and of the
# dense layers, the moments of both, the position, and the learning rate.
OF_THE_CLUSTER = {
    ("servers", "continues"): "CC CC C C",
    ("servers", "renews"): "CC CC . .",
    ("workers", "continues"): "CC CC C C",
    ("workers", "renews"): "CC CC S .",
    ("external", "continues"): "CC C. C .",
    ("external", "renews"): "CC C. S .",
}
OF_THE_MODEL, OF_THE_OPTIMIZER = "FF .. . .", ".. FF F F"


class Case(NamedTuple):
    """The checkpoint is of step 1, and a trained model is at step 2. The
    checkpoint is that model's own, and otherwise that of another model."""

    placement: str
    stored: str
    label: str
    existing: str | None
    loads: str
    when: str
    rows: str
    connection: str

    @property
    def family(self):
        names = {"job": "servers", "hybrid": "workers", "replicate": "workers"}
        return names.get(self.placement, self.placement)

    @property
    def is_trained(self):
        return self.stored in ("unfinished", "finished")

    def loads_at(self, when, part):
        return self.when == when and self.loads in (part, "both")

    def is_distinct(self):
        """Returns False if one of its facts has nothing to apply to."""
        has_file = self.when == "after" or self.rows == "snapshots"
        return not (
            (self.stored == "absent" and self.label == "same")
            or (self.connection == "used" and not self.is_trained)
            or (self.loads == "nothing" and has_file)
            or (self.placement == "replicate" and self.rows == "snapshots")
        )


def all_cases():
    products = (itertools.product(*x.values()) for x in (FACTS, ONLY_OPTIMIZER))
    cases = itertools.starmap(Case, itertools.chain(*products))
    return [case for case in cases if case.is_distinct()]


def refusal(case):
    """Returns a part of the message with which the start fails, or None."""
    if case.family == "external" and case.loads_at("before", "optimizer"):
        return "before distribute"
    if case.stored == "finished" and case.label == "same":
        return "has finished"
    if case.stored == "finished" and case.label == "unlabelled":
        if case.family == "workers":
            return "is finished"
    if case.is_trained and case.label != "same" and not case.existing:
        return "already has a trained model"
    if case.family == "external" and case.stored == "unfinished":
        if _resumes(case) and not _has_loaded_model(case):
            return "has no dense layers of that step"
    return None


def _has_loaded_model(case):
    """Only a paramo.torch.Embedding shows a load before the start."""
    has_rows = case.loads_at("before", "model") and case.rows == "snapshots"
    return case.loads_at("after", "model") or (
        has_rows and case.label != "same"
    )


def sources(case):
    """Returns the six letters. Later layers replace earlier ones."""
    layers = ["SS SS S S"]
    if case.loads_at("before", "model"):
        layers.append(OF_THE_MODEL)
    if case.loads_at("before", "optimizer"):
        layers.append(OF_THE_OPTIMIZER)
    layers.append(_of_the_cluster(case))
    if case.loads_at("after", "model"):
        layers.append(OF_THE_MODEL)
    if case.loads_at("after", "optimizer"):
        layers.append(_of_a_late_optimizer(case))
    columns = zip(*(x.replace(" ", "") for x in layers), strict=True)
    return "".join("".join(x).rstrip(".")[-1] for x in columns)


def _resumes(case):
    if case.stored == "absent":
        return False
    if case.existing == "reset":
        return case.is_trained and case.label == "same"
    is_known = case.label == "same" or case.family == "workers"
    return case.is_trained or bool(case.existing) or is_known


def _of_the_cluster(case):
    if not _resumes(case):
        # Without a job, an untrained table takes only the module's values.
        gives_way = case[:4] == ("servers", "untrained", "unlabelled", None)
        is_replaced = case.rows == "snapshots" and case.loads == "both"
        return ".. S. . ." if gives_way and not is_replaced else ".. .. . ."
    is_restart = case.label == "same" and case.is_trained
    continues = is_restart or case.label == "unlabelled"
    row = OF_THE_CLUSTER[case.family, "continues" if continues else "renews"]
    has_state = case.loads_at("before", "optimizer")
    has_rows = case.loads_at("before", "model") and case.rows == "snapshots"
    if case.family == "external" and case.stored != "finished":
        # Only close() stores the dense layers. Without them, the rows that a
        # paramo.torch.Embedding has loaded count, except in a restart.
        return (".. .." if has_rows and not is_restart else "C. C.") + row[5:]
    if case.is_trained:
        return row
    if case.family == "servers":  # no loop has changed the rate
        row = row[:-1] + "."
    is_requested = case.existing or case.label == "same"
    if has_state and case.family == "servers":  # no step has left a state
        row = "CC C. . ."
    elif has_state:  # the file has more steps than the save
        row = "C. C. . ."
    elif case.placement == "replicate" and not is_requested:
        row = ".. .. . ."
    # An untrained paramo.torch.Embedding has stored no rows to resume.
    return f".{row[1]} .{row[4:]}" if has_rows else row


def _of_a_late_optimizer(case):
    if case.family == "external":
        is_restart = case.label == "same" and case.is_trained
        is_same_run = is_restart or case.label == "unlabelled"
        return OF_THE_OPTIMIZER if is_same_run else ".. FF S ."
    if case.family == "workers" and case.is_trained and _resumes(case):
        if case.label == "new":  # its position does not go back
            return ".. FF . F"
        # A hybrid takes moments only after weights that it knows as its own.
        if case.placement == "hybrid" and case.loads == "optimizer":
            return ".. .. . F"
    return OF_THE_OPTIMIZER
