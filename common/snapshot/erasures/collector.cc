#include "common/snapshot/erasures/collector.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "paramo/v1/manifest.pb.h"

namespace paramo::erasure {

LogPosition LogPosition::Of(const v1::Manifest& manifest,
                            const std::string& log) {
  LogPosition position = {.log = log,
                          .cut_unix_ms = manifest.created_unix_ms()};
  for (const v1::ErasureMark& mark : manifest.erasure_marks()) {
    if (mark.log() == log) position.marks.push_back(mark.id());
  }
  return position;
}

absl::Status Collector::Update(std::span<RunSource* const> sources,
                               uint64_t newest) {
  absl::Status status;
  for (int listing = 0; listing < kRunListingsMax; ++listing) {
    status = TryUpdate(sources, newest);
    if (!absl::IsNotFound(status)) return status;
    for (RunSource* source : sources) PARAMO_RETURN_IF_ERROR(source->Refresh());
  }
  return absl::UnavailableError(status.message());
}

absl::Status Collector::TryUpdate(std::span<RunSource* const> sources,
                                  uint64_t newest) {
  unreadable_ = absl::OkStatus();
  std::vector<Found> runs;
  std::vector<RunFile> files;
  for (RunSource* source : sources) {
    const auto listed = source->List(position_.log);
    PARAMO_RETURN_IF_ERROR(Tolerate(listed.status()));
    for (const RunFile& file : listed.value_or(std::vector<RunFile>())) {
      const uint64_t only = position_.only_cluster;
      if (only != 0 && file.name.cluster_id != only) continue;
      runs.push_back({source, file, {}});
      files.push_back(file);
    }
  }
  if (files == files_ && newest == newest_ && gap_.ok()) {
    return absl::OkStatus();
  }
  for (Found& run : runs) {
    auto header = run.source->ReadHeader(run.file);
    PARAMO_RETURN_IF_ERROR(Tolerate(header.status()));
    if (header.ok()) run.header = *std::move(header);
  }
  const Ids earlier = FindEarlier(runs);
  for (const Found& run : runs) {
    PARAMO_RETURN_IF_ERROR(Tolerate(Collect(run, earlier)));
  }
  const auto is_reached = [&](const RunFile& file) {
    return HasAllUpTo(file.name.last, earlier);
  };
  gap_ = absl::OkStatus();
  if (!HasAllUpTo(newest, earlier) || !std::ranges::all_of(files, is_reached)) {
    gap_ = unreadable_;
    gap_.Update(absl::NotFoundError(
        absl::StrCat("a part of ", position_.log, " is missing")));
  }
  files_ = std::move(files);
  newest_ = newest;
  return absl::OkStatus();
}

absl::Status Collector::Tolerate(const absl::Status& status) {
  if (!absl::IsDataLoss(status) && !absl::IsPermissionDenied(status)) {
    return status;
  }
  unreadable_.Update(status);
  return absl::OkStatus();
}

Collector::Ids Collector::FindEarlier(const std::vector<Found>& runs) {
  Ids earlier = {0};
  Predecessors previous;
  for (const Found& run : runs) {
    for (const Erasure& erasure : run.header.erasures) {
      previous[erasure.id] = erasure.previous;
    }
  }
  has_marks_ = std::ranges::all_of(
      position_.marks, [&](uint64_t id) { return previous.contains(id); });
  for (uint64_t id : position_.marks) {
    while (earlier.insert(id).second) id = previous[id];
  }
  for (const Found& run : runs) {
    for (const Erasure& erasure : run.header.erasures) {
      if (erasure.unix_ms != 0 && erasure.unix_ms < position_.cut_unix_ms) {
        earlier.insert(erasure.id);
      }
    }
  }
  return earlier;
}

absl::Status Collector::Collect(const Found& run, const Ids& earlier) {
  std::vector<bool> is_new;
  is_new.reserve(run.header.erasures.size());
  for (const Erasure& erasure : run.header.erasures) {
    is_new.push_back(!earlier.contains(erasure.id) &&
                     !collected_.contains(erasure.id));
  }
  if (!std::ranges::contains(is_new, true)) return absl::OkStatus();
  std::vector<uint64_t> hashes;
  const auto add = [&](std::span<const Entry> entries) {
    for (const Entry& entry : entries) {
      if (is_new[entry.erasure]) hashes.push_back(entry.hash());
    }
    return absl::OkStatus();
  };
  PARAMO_RETURN_IF_ERROR(
      run.source->ReadEntries(run.file, run.header, add).status());
  hashes.shrink_to_fit();
  keys_.Add(run.header.cluster_id, std::move(hashes));
  for (size_t i = 0; i < is_new.size(); ++i) {
    const Erasure& erasure = run.header.erasures[i];
    if (is_new[i]) collected_[erasure.id] = erasure.previous;
  }
  return absl::OkStatus();
}

// The count of steps ends a cycle, which only a forged file can have.
bool Collector::HasAllUpTo(uint64_t id, const Ids& earlier) const {
  for (size_t steps = 0; steps <= collected_.size(); ++steps) {
    if (earlier.contains(id)) return true;
    const auto found = collected_.find(id);
    if (found == collected_.end()) return false;
    id = found->second;
  }
  return false;
}

}  // namespace paramo::erasure
