#include "client/loading/served_erasures.h"

#include <array>
#include <utility>

#include "common/base/status.h"
#include "common/routing/erasure_log.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::serving {

absl::StatusOr<std::vector<std::shared_ptr<const HiddenKeys>>>
ServedErasures::Follow(const v1::Manifest& manifest) {
  const MutexLock lock(mu_);
  PARAMO_RETURN_IF_ERROR(runs_.Refresh());
  std::vector<std::shared_ptr<const HiddenKeys>> tables;
  for (const v1::ManifestTable& stored : manifest.tables()) {
    auto table = std::make_shared<HiddenKeys>();
    for (const std::string& log : ListErasureLogs(stored.spec().name())) {
      if (stored.spec().has_tensor()) continue;
      table->collectors_.emplace_back(erasure::LogPosition::Of(manifest, log));
    }
    PARAMO_RETURN_IF_ERROR(Update(*table));
    tables_.push_back(table);
    tables.push_back(std::move(table));
  }
  return tables;
}

absl::Status ServedErasures::Refresh() {
  const MutexLock lock(mu_);
  std::erase_if(tables_, [](const auto& table) { return table.expired(); });
  if (tables_.empty()) return absl::OkStatus();
  PARAMO_RETURN_IF_ERROR(runs_.Refresh());
  absl::Status status;
  for (const std::weak_ptr<HiddenKeys>& followed : tables_) {
    if (const auto table = followed.lock()) status.Update(Update(*table));
  }
  return status;
}

// A run that is merely missing is no error, because a copy may be adding it.
absl::Status ServedErasures::Update(HiddenKeys& table) {
  const std::array<erasure::RunSource*, 1> sources = {&runs_};
  absl::Status status;
  erasure::ErasedKeySet keys;
  for (erasure::Collector& collector : table.collectors_) {
    status.Update(collector.Update(sources));
    if (!absl::IsNotFound(collector.gap())) status.Update(collector.gap());
    keys.Include(collector.keys());
  }
  if (!keys.empty()) {
    table.keys_ =
        std::make_shared<const erasure::ErasedKeySet>(std::move(keys));
    table.has_keys_.store(true, std::memory_order_release);
  }
  return Annotate(status, "reading the erased keys");
}

}  // namespace paramo::serving
