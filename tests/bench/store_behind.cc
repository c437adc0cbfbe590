// Write-behind of an idle server, timed from outside by what its Stats say.
#include "absl/strings/str_cat.h"
#include "absl/time/clock.h"
#include "client/core/control/control.h"
#include "common/base/status.h"
#include "common/update/rule.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"
#include "server/table/row.h"
#include "tests/bench/store_cases.h"
#include "tests/bench/table_load.h"

namespace paramo::bench {
namespace {

constexpr absl::Duration kLookEvery = absl::Milliseconds(20);
constexpr absl::Duration kAnswerWithin = absl::Seconds(10);
constexpr absl::Duration kStoredWithin = absl::Minutes(10);

struct Progress {
  absl::Time time;
  double cpu_seconds = 0;
  uint64_t uncollected = 0;  // dirty rows that write-behind has not come to
  double unstored = 0;
};

absl::StatusOr<Sample> TimeStoring(BenchCluster& cluster,
                                   const RowsSpec& spec) {
  client::Control control({cluster.address()});
  PARAMO_ASSIGN_OR_RETURN(const auto state, control.State(kAnswerWithin));
  const auto cpu = CpuOfAll(cluster.pids());
  const auto look = [&]() -> absl::StatusOr<Progress> {
    PARAMO_ASSIGN_OR_RETURN(
        const auto stats,
        control.Stats(state->servers(0).address(), kAnswerWithin));
    Progress now{.time = absl::Now(), .cpu_seconds = cpu()};
    for (const auto& shard : stats->shards())
      now.uncollected += shard.dirty_rows();
    for (const auto& metric : stats->metrics()) {
      if (metric.name() == "paramo_dirty_rows") now.unstored = metric.value();
    }
    return now;
  };
  const Progress before_push = {absl::Now(), cpu(), spec.table_rows};
  PARAMO_RETURN_IF_ERROR(PushToEveryRow(cluster, spec));
  PARAMO_ASSIGN_OR_RETURN(Progress begin, look());
  // If the flush has already collected every row, the time includes the push.
  if (begin.uncollected == 0) begin = before_push;
  const absl::Time deadline = begin.time + kStoredWithin;
  Progress now;
  do {
    if (absl::Now() > deadline)
      return absl::DeadlineExceededError("the server does not store its rows");
    absl::SleepFor(kLookEvery);
    PARAMO_ASSIGN_OR_RETURN(now, look());
    if (now.uncollected > 0 && now.uncollected == begin.uncollected)
      begin = now;
  } while (now.unstored > 0);
  Sample sample;
  sample.seconds = absl::ToDoubleSeconds(now.time - begin.time);
  sample.cpu_seconds = now.cpu_seconds - begin.cpu_seconds;
  sample.messages = 1;
  sample.rows = static_cast<double>(begin.uncollected);
  return sample;
}

}  // namespace

absl::StatusOr<Subject> WriteBehindCase(Lab& lab, const std::string& rule,
                                        size_t rows,
                                        absl::Duration flush_interval) {
  RowsSpec spec;
  spec.rule = rule;
  spec.table_rows = rows;
  spec.durability = Durability::kReplicated;
  PARAMO_ASSIGN_OR_RETURN(const auto made, MakeRule(rule, {}));
  const size_t row_bytes =
      RowLayout(spec.dim, made->info().SlotFloats(spec.dim)).record_bytes();
  PARAMO_ASSIGN_OR_RETURN(BenchCluster * cluster,
                          lab.StartStoring(flush_interval));
  auto run = [=](absl::Duration) -> absl::StatusOr<Sample> {
    PARAMO_ASSIGN_OR_RETURN(Sample sample, TimeStoring(*cluster, spec));
    sample.bytes = sample.rows * static_cast<double>(row_bytes);
    return sample;
  };
  return Subject{.name = absl::StrCat("write-behind, ", rule, ", rows of ",
                                      row_bytes, " bytes"),
                 .run = std::move(run),
                 .leaves_work = true};
}

}  // namespace paramo::bench
