"""Writes the figures of results.json into the README and the manual.

    deploy/python tests/bench/headlines/pages.py

Replaces the text between `<!-- figures: NAME -->` and `<!-- end -->` with the
lines of the function NAME.
"""

import re
import statistics
from collections.abc import Iterator
from pathlib import Path

from results import Figure, Results

ROOT = Path(__file__).parents[3]
MANUAL = "docs/reference/benchmarks.md"
PAGES = ROOT / "README.md", ROOT / MANUAL
BLOCK = re.compile(r"(<!-- figures: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)

Lines = Iterator[str]


def row(*cells: str) -> str:
    return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells)


def head(*titles: str) -> str:
    return f"{row(*titles)}\n{'|---' * len(titles)}|"


def link(text: str, section: str) -> str:
    return f"[{text}]({MANUAL}#{section})"


def machine(results: Results) -> Lines:
    yield (
        f"These figures are from release {results.release}, on one idle "
        f"machine with {results.machine}, which all processes shared."
    )


def list_comparisons(results: Results) -> list[tuple[str, str, Figure]]:
    """Returns what Paramo trains, its peer, and its speed over the peer's."""
    case = results.case
    paddle, tensorflow, single, replicated, torch = (
        case("servers", system).train_wall
        for system in (
            "paddle",
            "tensorflow",
            "worker",
            "worker+replicas",
            "torch",
        )
    )
    torchrec, recommender, stale, replicated_recommender = (
        case("recommender", system).examples_per_second
        for system in ("torchrec", "prefetch", "stale", "replicated-prefetch")
    )
    vw, logistic = (case("worker", x).seconds for x in ("vw", "logistic+bsp"))
    to_paddle, to_tensorflow = (
        link(f"{system}'s parameter server", "other-parameter-servers")
        for system in ("PaddlePaddle", "TensorFlow")
    )
    to_torchrec = link("TorchRec", "a-recommender-beside-torchrec")
    to_resident = link("All rows in memory", "tables-beyond-memory")
    direct = case("evicted", "512-direct")
    return [
        ("DeepFM in `paramo-worker`", to_paddle, paddle / single),
        ("DeepFM in `paramo-worker`", to_tensorflow, tensorflow / single),
        (
            "DeepFM in `paramo-worker`, two replicas",
            to_tensorflow,
            tensorflow / replicated,
        ),
        ("DeepFM in PyTorch", to_tensorflow, tensorflow / torch),
        (
            "Logistic regression in `paramo-worker`",
            link("Vowpal Wabbit", "paramo-worker-beside-its-peers"),
            vw / logistic,
        ),
        ("The recommender above", to_torchrec, recommender / torchrec),
        (
            "The recommender above, with `staleness=1`",
            to_torchrec,
            stale / torchrec,
        ),
        (
            "The recommender above, two replicas",
            to_torchrec,
            replicated_recommender / torchrec,
        ),
        (
            "2.7 GB of rows in 512 MiB of memory, with a model of 100 ms",
            to_resident,
            direct.slow_speed_ratio,
        ),
        (
            "2.7 GB of rows in 512 MiB of memory, without dense layers",
            to_resident,
            direct.speed_ratio,
        ),
    ]


def headlines(results: Results) -> Lines:
    case = results.case

    yield head("Training", "Compared with", "Paramo is")
    comparisons = list_comparisons(results)
    comparisons.sort(key=lambda x: -statistics.median(x[2].values))
    for training, peer, speed in comparisons:
        yield row(training, peer, f"{speed:#.2g} times as fast")
    yield ""

    yield (
        f"- {link('A step of 26 replicated tables', 'a-step-on-more-servers')} "
        f"costs 2 servers {case('scale', 2).servers_cpu_ms:.0f} ms of CPU "
        "time in total, and 32 servers "
        f"{case('scale', 32).servers_cpu_ms:.0f} ms."
    )

    yield (
        f"- {link('When a server is killed', 'failover')}, the longest push "
        f"takes {case('failover').after_s:.1f} s, with the default failure "
        "timeout of 2 s."
    )

    deepfm, torch, logistic, sklearn = (
        f"{case('quality', system, data='flights').auc:.3f}"
        for system in ("deepfm", "torch-deepfm", "logistic", "sklearn")
    )
    yield (
        f"- On {link('real flight delays', 'quality-on-real-data')}, with one "
        f"seed, the built-in `deepfm` reaches an AUC of {deepfm}, and DeepFM "
        f"in PyTorch {torch}. `logistic` reaches {logistic}, and scikit-learn "
        f"{sklearn}."
    )


def evicted(results: Results) -> Lines:
    yield head(
        "`--memory-limit`",
        "Step, ms",
        "Speed over all rows in memory",
        "The same with a model of 100 ms",
        "Server's CPU, ms",
        "Misses per step",
        "CPU per miss, µs",
    )
    for name, title in {
        "512-direct": "512MiB, with direct reads",
        "512": "512MiB, with the files in the page cache",
    }.items():
        own = results.case("evicted", name)
        yield row(
            title,
            f"{own.step_ms:.0fr}",
            f"{own.speed_ratio:.2fr}",
            f"{own.slow_speed_ratio:.2fr}",
            f"{own.server_cpu_ms:.0fr}",
            f"{own.misses:,.0f}",
            f"{own.miss_cpu_us:.1fr}",
        )
    own = results.case("evicted", "resident")
    step, cpu = f"{own.step_ms:.0fr}", f"{own.server_cpu_ms:.0fr}"
    yield row("All rows in memory", step, "", "", cpu, "0", "")
    miss = f"{results.case('evicted', 'rocksdb-direct').miss_cpu_us:.1fr}"
    yield row("Plain RocksDB, with direct reads", "", "", "", "", "", miss)


def servers(results: Results) -> Lines:
    yield head(
        "System",
        "Wall time",
        "Ratio to TensorFlow",
        "Worker's CPU",
        "Servers' CPU",
        "AUC",
    )
    base = results.case("servers", "tensorflow").train_wall
    for name, title in {
        "paddle": "PaddlePaddle 2.6.2, one server",
        "tensorflow": "TensorFlow 2.22, one server",
        "worker": "`paramo-worker`, one server",
        "worker+replicas": "`paramo-worker`, two replicas",
        "torch": "Paramo from PyTorch, one server",
        "model": "The PyTorch model alone, without a table",
    }.items():
        own = results.case("servers", name)
        has_rows = name != "model"
        yield row(
            title,
            f"{own.train_wall:.1fr}",
            "" if name == "tensorflow" else f"{own.train_wall / base:.2fr}",
            f"{own.train_worker_cpu:.1fr}",
            f"{own.train_servers_cpu:.1fr}" if has_rows else "",
            f"{own.auc:.3f}" if has_rows else "",
        )


def recommender(results: Results) -> Lines:
    yield head("System", "Examples per second", "Ratio to TorchRec")
    base = results.case("recommender", "torchrec").examples_per_second
    yield row("TorchRec", f"{base:,.0f}", "")
    for name, title in {
        "prefetch": "Paramo, one server, exact `prefetch`",
        "stale": "One server, `prefetch(staleness=1)`",
        "replicated-prefetch": "Two replicas, exact `prefetch`",
        "model": "The MLP alone, without tables",
    }.items():
        rate = results.case("recommender", name).examples_per_second
        yield row(title, f"{rate:,.0f}", f"{rate / base:.2fr}")


def worker(results: Results) -> Lines:
    yield head("System", "Held-out AUC", "Seconds", "Ratio to the peer's time")
    for name, peer, title in (
        ("vw", None, "Vowpal Wabbit 9.11"),
        ("logistic+bsp", "vw", "`logistic`"),
        ("logistic+async/2", "vw", "`logistic`, `async`, staleness 2"),
        ("fbgemm", None, "DeepFM in PyTorch with FBGEMM, without parsing"),
        ("deepfm+bsp", "fbgemm", "`deepfm`"),
    ):
        own = results.case("worker", name)
        ratio = ""
        if peer:
            ratio = f"{own.seconds / results.case('worker', peer).seconds:.2fr}"
        yield row(title, f"{own.auc:.3f}", f"{own.seconds:.1fr}", ratio)


def quality(results: Results) -> Lines:
    yield head("System", "Flights, log loss (AUC)", "Ratings, RMSE")
    for name, title in {
        "sklearn": "scikit-learn 1.7, linear",
        "logistic": "`logistic` with `adagrad`",
        "vw-ftrl": "Vowpal Wabbit 9.11 with FTRL",
        "logistic-ftrl": "`logistic` with `ftrl`, at the same settings",
        "vw-pairs": "Vowpal Wabbit with all pairs of columns",
        "torch-deepfm": "DeepFM in PyTorch, with Adam",
        "deepfm": "`deepfm` with `adagrad`",
    }.items():
        flights = results.case("quality", name, data="flights")
        ratings = results.case("quality", name, data="ratings")
        yield row(
            title,
            f"{flights.log_loss:.3f} ({flights.auc:.3f})",
            f"{ratings.rmse:.3f}",
        )


def scale(results: Results) -> Lines:
    yield head(
        "Servers",
        "CPU ms of all servers",
        "Ratio to 2 servers",
        "TCP messages",
        "MB",
    )
    base = results.case("scale", 2).servers_cpu_ms
    for count in 2, 8, 32:
        own = results.case("scale", count)
        yield row(
            str(count),
            f"{own.servers_cpu_ms:.0fr}",
            "" if count == 2 else f"{own.servers_cpu_ms / base:.2fr}",
            f"{own.tcp_messages:.0f}",
            f"{own.mb:.1f}",
        )


def failover(results: Results) -> Lines:
    own = results.case("failover")
    yield (
        f"The longest push took {own.after_s:.2fr} s during the failover, and "
        f"{own.before_ms:.0fr} ms before it."
    )


BLOCKS = {
    write.__name__: write
    for write in (
        machine,
        headlines,
        evicted,
        servers,
        recommender,
        worker,
        quality,
        scale,
        failover,
    )
}


def fill(text: str, results: Results) -> str:
    """Returns the page with current figures in all of its blocks."""

    def replace(found: re.Match[str]) -> str:
        lines = "\n".join(BLOCKS[found[2]](results))
        return f"{found[1]}\n{lines}\n\n{found[3]}"

    return BLOCK.sub(replace, text)


def main() -> None:
    results = Results()
    for page in PAGES:
        page.write_text(fill(page.read_text(), results))


if __name__ == "__main__":
    main()
