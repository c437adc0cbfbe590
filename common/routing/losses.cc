#include "common/routing/losses.h"

#include <algorithm>
#include <span>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/time/time.h"
#include "common/base/slice.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo {

std::vector<std::string> ListTableNames(const v1::ClusterState& state,
                                        std::span<const uint32_t> ids) {
  std::vector<std::string> names;
  for (const v1::Table& table : state.tables()) {
    if (std::ranges::binary_search(ids, table.id())) {
      names.push_back(table.spec().name());
    }
  }
  std::ranges::sort(names);
  return names;
}

std::string FormatLossTime(const v1::DataLoss& loss) {
  return absl::FormatTime("%Y-%m-%dT%H:%M:%SZ",
                          absl::FromUnixMillis(loss.unix_ms()),
                          absl::UTCTimeZone());
}

const char* DescribeLossCause(const v1::DataLoss& loss) {
  switch (loss.cause()) {
    case v1::DataLoss::CRASH:
      return "all replicas crashed";
    case v1::DataLoss::UNSYNCED_WRITES:
      return "all replicas lost their unsynced writes";
    default:
      return "the chosen copy may have been incomplete";
  }
}

std::string SummarizeLoss(const v1::DataLoss& loss,
                          const std::vector<std::string>& tables) {
  constexpr size_t kTablesShownMax = 4;
  const auto shown = SliceUpTo(tables, 0, kTablesShownMax);
  std::string names = absl::StrJoin(shown, ", ");
  if (shown.size() < tables.size()) {
    absl::StrAppend(&names, " and ", tables.size() - shown.size(), " more");
  }
  return absl::StrCat(tables.size() == 1 ? "table " : "tables ", names,
                      " may have lost acknowledged pushes in a recovery at ",
                      FormatLossTime(loss), ", because ",
                      DescribeLossCause(loss));
}

std::vector<std::string> DescribeLosses(
    const v1::ClusterState& state,
    absl::FunctionRef<bool(const std::string& table)> is_wanted) {
  std::vector<std::string> warnings;
  for (const v1::DataLoss& loss : state.losses()) {
    std::vector<std::string> tables =
        ListTableNames(state, SpanOf(loss.tables()));
    std::erase_if(tables, [&](const auto& name) { return !is_wanted(name); });
    if (tables.empty()) continue;
    const bool undid_erasure = std::ranges::any_of(
        ListTableNames(state, SpanOf(loss.tables_to_erase_again())), is_wanted);
    warnings.push_back(
        absl::StrCat(SummarizeLoss(loss, tables),
                     undid_erasure ? ", and erased rows may have returned" : "",
                     "; check the model, and then run `paramo cluster losses "
                     "--acknowledge`"));
  }
  return warnings;
}

bool PredatesErasure(const v1::Erasure& erasure, ShardId shard,
                     Epoch last_epoch, Lsn last_lsn) {
  const int index = static_cast<int>(shard);
  return index < std::min(erasure.epochs_size(), erasure.lsns_size()) &&
         (last_epoch < erasure.epochs(index) || last_lsn < erasure.lsns(index));
}

}  // namespace paramo
