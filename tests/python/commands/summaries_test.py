"""What `paramo status` and `paramo job describe` show of a finished job."""

import json
import re

from support.launch import run, write_job


def test_summaries_are_short_and_json_is_complete(
    address, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PARAMO_ADDRESS", address)
    write_job(sync="async")
    run("paramo-worker --job=job.yaml")
    status = run("paramo status")
    assert re.search(r"(?m)^ads.weight +\d+ +1 +sparse +adagrad$", status)
    tables = json.loads(run("paramo status --output=json"))["tables"]
    assert "durability" in tables[0]
    described = run("paramo job describe ads")
    assert re.search(r"% of the pushes were \S+ clocks? behind", described)
