#include "client/cli/commands/history.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/ascii.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "client/cli/cluster_control.h"
#include "client/cli/snapshot/support.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/text/run_label.h"
#include "paramo/v1/control.pb.h"

namespace paramo::cli {
namespace {

using Runs = std::vector<v1::Run>;

constexpr char kFailureColumn[] = "failed_because";

Cell DateCell(double unix_seconds) {
  return TimeCell(std::llround(unix_seconds * 1e3));
}

Cell KnownCell(bool is_known, const Cell& cell) {
  return is_known ? cell : Cell::Unknown();
}

// The mean over the run, including its pauses.
Cell MeanRateCell(const v1::Run& run) {
  if (run.points_size() < 2 || run.examples() == 0) return Cell::Unknown();
  // The steps before the first point took an unknown time.
  const uint64_t examples = run.examples() - run.points(0).examples();
  const double seconds = run.seconds() - (run.points(0).time() - run.started());
  return KnownCell(seconds > 0, static_cast<double>(examples) / seconds);
}

// Each metric is a column with the run's last value. The reason of a failure is
// long, and comes last.
Records RunRecords(const Runs& runs) {
  std::vector<std::string> columns = {
      "run",   "label",    "job",
      "state", "started",  "seconds",
      "steps", "examples", "examples_per_second",
      "loss"};
  std::set<std::string> fixed(columns.begin(), columns.end());
  const bool has_failure = std::ranges::any_of(
      runs, [](const v1::Run& run) { return !run.error().empty(); });
  if (has_failure) fixed.insert(kFailureColumn);
  std::set<std::string> names;
  for (const v1::Run& run : runs) {
    for (const v1::RunMetric& metric : run.metrics())
      names.insert(metric.name());
  }
  for (const std::string& name : names) {
    columns.push_back(fixed.contains(name) ? "held_out." + name : name);
  }
  if (has_failure) columns.emplace_back(kFailureColumn);
  Records records(columns);
  for (const v1::Run& run : runs) {
    std::vector<Cell> row = {
        run.id(),
        ProseCell(run.label()),
        run.job(),
        absl::AsciiStrToLower(v1::Run::State_Name(run.state())),
        DateCell(run.started()),
        std::round(run.seconds() * 10) / 10,
        run.steps(),
        KnownCell(run.examples() > 0, run.examples()),
        MeanRateCell(run),
        KnownCell(run.has_loss(), run.loss())};
    std::map<std::string, double> last;
    for (const v1::RunMetric& one : run.metrics())
      last[one.name()] = one.value();
    for (const std::string& name : names) {
      const bool is_known = last.contains(name);
      row.push_back(KnownCell(is_known, last[name]));
    }
    if (has_failure) {
      Cell reason = ProseCell(run.error());
      reason.bytes_max = kErrorBytesMax;
      row.push_back(KnownCell(!run.error().empty(), reason));
    }
    records.Add(std::move(row));
  }
  return records;
}

// One row for each value, in the order of time.
void AddCurves(const v1::Run& run, Records& records) {
  std::multimap<double, std::vector<Cell>> rows;
  const auto add = [&](double time, uint64_t step, const std::string& name,
                       const Cell& value) {
    Cell stamp(time);
    stamp.text = DateCell(time).text;
    rows.emplace(time, std::vector<Cell>{run.id(), ProseCell(run.label()),
                                         stamp, step, ProseCell(name), value});
  };
  for (const v1::JobPoint& point : run.points()) {
    const auto add_figure = [&](const char* name, bool is_known,
                                const Cell& value) {
      if (is_known) add(point.time(), point.step(), name, value);
    };
    add_figure("loss", point.has_loss(), point.loss());
    add_figure("examples", point.examples() > 0, point.examples());
    add_figure("examples_per_second", point.has_examples_per_second(),
               point.examples_per_second());
    add_figure("steps_per_second", point.has_steps_per_second(),
               point.steps_per_second());
  }
  for (const v1::RunMetric& metric : run.metrics()) {
    add(metric.time(), metric.step(),
        absl::StrCat("held_out/",
                     absl::StripPrefix(metric.name(), "held_out_")),
        metric.value());
  }
  for (auto& [time, row] : rows) records.Add(std::move(row));
}

Records CurveRecords(const Runs& runs) {
  Records records({"run", "label", "time", "step", "name", "value"});
  for (const v1::Run& run : runs) AddCurves(run, records);
  return records;
}

// A label is preferred to a number, and its newest run to earlier ones. A long
// path, which is the label of runs that 0.9.0 stored, also selects its run.
std::optional<v1::Run> FindRun(const Runs& runs, const std::string& wanted) {
  const std::string shortened = MakeRunLabel(wanted);
  for (auto run = runs.rbegin(); run != runs.rend(); ++run) {
    if (run->label() == wanted || run->label() == shortened) return *run;
  }
  for (const v1::Run& run : runs) {
    if (absl::StrCat(run.id()) == wanted) return run;
  }
  return wanted == "latest" ? std::optional(runs.back()) : std::nullopt;
}

absl::StatusOr<Runs> FetchRuns(const ClusterFlags& flags,
                               const std::string& name,
                               const std::string& wanted) {
  v1::ListRunsRequest request;
  request.set_name(name);
  const auto reply = ClusterControl(flags).ListRuns(request, flags.timeout);
  if (!reply.ok()) return reply.status();
  Runs runs((*reply)->runs().begin(), (*reply)->runs().end());
  if (runs.empty()) {
    return absl::NotFoundError(absl::StrCat(
        "no run of a model or job named ", name,
        " is recorded; `paramo model list` and `paramo job list` show the "
        "names"));
  }
  if (wanted.empty() || wanted == "all") return runs;
  if (const std::optional<v1::Run> run = FindRun(runs, wanted)) {
    return Runs{*run};
  }
  return absl::NotFoundError(
      absl::StrCat(name, " has no run ", Printable(wanted),
                   "; `paramo history ", name, "` lists its runs"));
}

}  // namespace

int RunHistory(const Args& args) {
  ClusterFlags flags;
  std::string name;
  std::string run;
  Config config("paramo history",
                "lists the runs of a model or a job, or prints their curves");
  config.Positional("name", name, "the name of the model or the job");
  config
      .Text("run", run,
            "print the curves of the run with this label or number; or of "
            "`latest`, or `all`")
      .Unit("RUN")
      .FlagOnly();
  flags.AddTo(config, {"table", "json", "csv"});
  config.Example("paramo history ranker");
  config.Example("paramo history ranker --run all --output csv > curves.csv");
  if (auto status = config.ParseMain(args)) return *status;
  const absl::StatusOr<Runs> runs = FetchRuns(flags, name, run);
  if (!runs.ok()) return Fail(runs.status());
  return ShowRecords(flags,
                     run.empty() ? RunRecords(*runs) : CurveRecords(*runs));
}

int RunClusterEvents(const Args& args) {
  ClusterFlags flags;
  Config config("paramo cluster events",
                "lists the cluster's recent failures and other events");
  flags.AddTo(config);
  config.Example("paramo cluster events");
  if (auto status = config.ParseMain(args)) return *status;
  const auto reply = ClusterControl(flags).ListEvents(flags.timeout);
  if (!reply.ok()) return Fail(reply.status());
  Records records({"time", "failure", "event"});
  for (const v1::ClusterEvent& event : (*reply)->events()) {
    std::string text = event.text();
    if (event.shards() > 0) {
      absl::StrAppend(&text, ": ", event.shards(),
                      event.shards() == 1 ? " shard" : " shards");
    }
    Cell cell = ProseCell(text);
    cell.bytes_max = 2 * kErrorBytesMax;  // a failed run's reason, and its name
    records.Add({DateCell(event.time()), event.failure(), cell});
  }
  return ShowRecords(flags, records);
}

}  // namespace paramo::cli
