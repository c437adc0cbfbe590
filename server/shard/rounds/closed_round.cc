#include "server/shard/rounds/closed_round.h"

#include <algorithm>
#include <atomic>
#include <span>
#include <utility>

#include "absl/container/inlined_vector.h"
#include "common/base/latest_rule.h"

namespace paramo {
namespace {

// RoundMean reads the fields of each table in turn, and other shards have used
// the cache since the last round. Prefetching lets those misses overlap.
Round PrefetchTables(Round round, const ShardTables& tables) {
  if (round.steps.empty()) return round;
  // Workers usually push to the same tables, so one step is enough.
  const WorkerStep& step = round.steps.begin()->second;
  for (const Contribution& contribution : step.contributions) {
    for (const ContributedRows& part : contribution.parts) {
      tables.PrefetchTable(part.table);
    }
  }
  return round;
}

}  // namespace

ClosedRound::ClosedRound(Round round, WorkerClock clock, Lsn lsn,
                         const JobContext& context)
    : context_(context),
      clock_(clock),
      lsn_(lsn),
      mean_(PrefetchTables(std::move(round), context.tables),
            [&](TableId id) -> RoundMean::TableInfo {
              TableShard* table = context.tables.FindWithoutFinishing(id);
              if (table == nullptr) return {};
              most_rows_ = std::max(most_rows_, table->rows());
              return {.dim = table->config().dim,
                      .takes_latest =
                          table->config().rule->info().name == kLatestRule,
                      .newest_lsn = table->newest_lsn(),
                      .target = table};
            }) {}

Lsn ClosedRound::NewestLsnBefore(const TableShard& table) const {
  const RoundMean::TableInfo* info = mean_.Find(table.config().id);
  return info != nullptr ? info->newest_lsn : table.newest_lsn();
}

void ClosedRound::ApplySelected(std::span<uint32_t> places) {
  const auto other = static_cast<uint32_t>(mean_.rows());
  uint32_t* found = mean_.notes();  // row numbers, by place
  found[other] = kNoRow;
  Apply(found);
  for (uint32_t& place : places) place = found[std::min(place, other)];
}

// `found` may be null.
void ClosedRound::Apply(uint32_t* found) {
  if (mean_.selected().empty()) return;
  const absl::Duration began = context_.clock.Now();
  absl::InlinedVector<RowLookup, 64> lookups;
  lookups.reserve(mean_.selected().size());
  for (const RoundMean::Selection& selection : mean_.selected()) {
    lookups.push_back(selection.target->ToUpdate(
        selection.keys, found ? found + selection.first_place : nullptr));
  }
  RowFinder finder(lookups);
  ShardTables::Update update(context_.tables);
  mean_.Sum([&](const MeanGradient& mean) {
    update.Apply(*mean.target, mean.keys, mean.rows.data(),
                 {.lsn = lsn_, .clock = clock_, .lr_scale = mean.lr_scale},
                 &finder);
  });
  context_.counters.replay_work_ns.fetch_add(
      absl::ToInt64Nanoseconds(context_.clock.Now() - began),
      std::memory_order_relaxed);
}

void ClosedRound::Finish() {
  mean_.SelectRest();
  for (const RoundMean::Selection& selection : mean_.selected()) {
    selection.target->PrefetchFields();
  }
  Apply(/*found=*/nullptr);
}

}  // namespace paramo
