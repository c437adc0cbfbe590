"""Follows docs/start/large_table.md in one shell, with fewer examples."""

import os
import random
import re

from docs.one_shell import NUMBER, patched, run, with_free_port
from support.manual_blocks import blocks, read

PAGE = "docs/start/large_table.md"
# Each server gets about 75 MB of rows, and keeps at most 48 MiB in memory.
EXAMPLES = 90_000
MEMORY_LIMIT_KIB = 256 * 1024


def shape(text):
    """Drops the numbers, their units, and the padding of columns."""
    return re.sub(r"N [KM]?B", "N", NUMBER.sub("N", " ".join(text.split())))


def test_a_table_trains_with_evicted_rows_through_a_killed_server(tmp_path):
    page = with_free_port(read(PAGE), 7700)
    page, sizes = re.subn(r"(?m)^examples=\d+$", f"examples={EXAMPLES}", page)
    assert sizes == 1
    page = page.replace("kill -9 $s1;", "kill -9 $s1; cp worker.log kill.log;")
    steps = [step for step in blocks(page) if step.language != "diff"]

    output = run(steps, tmp_path, [os.environ["PARAMO_BIN"]])

    shown = [step.code for step in steps if step.language == "text"]
    for got, wanted in zip(output.split("\0")[:-1], shown, strict=True):
        assert shape(got).endswith(shape(wanted))

    # The server died after the first evaluation, and the job outlived it.
    assert (tmp_path / "kill.log").read_text().count("evaluated") == 1
    assert re.search(
        r"is down: .* its name is s1\n(.*\n)*.* job clicks is JOB_PHASE_DONE",
        (tmp_path / "coordinator.log").read_text(),
    )

    [(resident, evicted)] = re.findall(r"key_rows .*?B +(\d+) +(\d+)", output)
    assert int(evicted) > int(resident) / 2
    peaks = re.findall(r"VmHWM:\s+(\d+) kB", output)
    assert max(map(int, peaks)) < MEMORY_LIMIT_KIB

    _, cluster, one_process = re.findall(r"held_out_auc (\S+)", output)
    assert cluster == one_process
    assert float(cluster) > 0.68


def criteo_line(rng):
    """Has missing values, and a label that follows the first category."""
    clicked = rng.randrange(2)
    counts = [rng.choice(["", "-1", "0", "7", "1382"]) for _ in range(13)]
    hashes = [rng.choice(["", "68fd1e64", "1e889400"]) for _ in range(25)]
    return "\t".join([str(clicked), *counts, f"{clicked:08x}", *hashes]) + "\n"


def test_the_changed_job_file_trains_on_criteos_format(tmp_path):
    steps = blocks(read(PAGE))
    [job] = [step for step in steps if "cat > clicks.yaml" in step.code]
    [diff] = [step for step in steps if step.language == "diff"]
    rng = random.Random(1)
    with open(tmp_path / "day_0", "w") as file:
        file.writelines(criteo_line(rng) for _ in range(10_000))
    train = "paramo-worker --job clicks.yaml --reference"

    output = run(
        [job._replace(code=patched(job.code, diff.code) + train)],
        tmp_path,
        [os.environ["PARAMO_BIN"]],
    )

    assert float(re.findall(r"held_out_auc (\S+)", output)[-1]) > 0.9
