#include "client/snapshot/cluster_runs.h"

#include <algorithm>
#include <cstring>
#include <string_view>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_format.h"
#include "client/snapshot/results.h"
#include "common/base/status.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::client {
namespace {

constexpr char kHeadRecord[] = "head";
constexpr uint64_t kRunPieceBytes = uint64_t{1} << 20;
// Rewriting a run of 1.2 MB costs about as much as a commit.
constexpr uint64_t kAlwaysMergedKeys = 100'000;
// Each further attempt needs the append of another process.
constexpr int kAppendAttemptsMax = 1000;

// The record `head` is an array of these, oldest first.
struct ListedRun {
  erasure::RunName name;
  uint64_t bytes = 0;
  uint64_t keys = 0;
  uint64_t count = 0;  // of the log's erasures up to the end of this run
};

absl::StatusOr<std::vector<ListedRun>> ParseHead(const std::string& log,
                                                 const std::string& head) {
  if (head.size() % sizeof(ListedRun) != 0) {
    return absl::DataLossError(absl::StrCat("table ", log, " is damaged"));
  }
  std::vector<ListedRun> runs(head.size() / sizeof(ListedRun));
  std::ranges::copy(head, reinterpret_cast<char*>(runs.data()));
  return runs;
}

uint64_t SumKeys(const std::vector<ListedRun>& runs) {
  uint64_t keys = 0;
  for (const ListedRun& run : runs) keys += run.keys;
  return keys;
}

// The coordinator is ahead if the table was dropped, or has lost pushes.
void AdvanceLog(const std::vector<ListedRun>& runs, v1::ErasureLog& log) {
  log.set_keys(SumKeys(runs));
  if (runs.empty() || runs.back().count <= log.count()) return;
  log.set_newest(runs.back().name.last);
  log.set_count(runs.back().count);
}

std::string PieceRecord(const erasure::RunName& name, uint64_t offset) {
  return absl::StrFormat("%s/%d", name.ToString(), offset / kRunPieceBytes);
}

absl::Status LogIsFull(const std::string& log, uint64_t keys,
                       uint64_t keys_max) {
  return absl::ResourceExhaustedError(absl::StrCat(
      log, " would hold ", keys, " keys, and the limit is ", keys_max,
      "; raise the coordinator's --erased-keys-limit, or see "
      "docs/operate/runbook.md#paramoerasurelognearlyfull"));
}

}  // namespace

absl::StatusOr<std::vector<erasure::RunFile>> ClusterRuns::List(
    const std::string& log) {
  auto found = Open(log).Get({kHeadRecord});
  PARAMO_RETURN_IF_ERROR(ToAbsl(found.status()));
  PARAMO_ASSIGN_OR_RETURN(const auto runs,
                          ParseHead(log, (*found)[kHeadRecord].value));
  std::vector<erasure::RunFile> files;
  files.reserve(runs.size());
  for (const ListedRun& run : runs) files.push_back({log, run.name, run.bytes});
  return files;
}

absl::Status ClusterRuns::Append(const erasure::Run& run,
                                 const AppendOptions& options,
                                 v1::ErasureLog& log) {
  for (int attempt = 0; attempt < kAppendAttemptsMax; ++attempt) {
    absl::Status status = TryAppend(run, options, log);
    if (!absl::IsNotFound(status)) return status;
  }
  return absl::AbortedError(
      absl::StrCat("other erasures keep changing ", log.name()));
}

absl::Status ClusterRuns::Read(const erasure::RunFile& file, uint64_t offset,
                               std::span<char> out) {
  while (!out.empty()) {
    std::pair name(file.log, PieceRecord(file.name, offset));
    if (name != piece_name_) {
      auto found = Open(file.log).Get({name.second});
      PARAMO_RETURN_IF_ERROR(ToAbsl(found.status()));
      if (found->empty()) return absl::NotFoundError("the run was merged");
      piece_ = std::move(found->begin()->second.value);
      piece_name_ = std::move(name);
    }
    const size_t start = offset % kRunPieceBytes;
    if (start >= piece_.size()) return absl::DataLossError("the run is short");
    const size_t bytes = std::min(out.size(), piece_.size() - start);
    std::memcpy(out.data(), &piece_[start], bytes);
    out = out.subspan(bytes);
    offset += bytes;
  }
  return absl::OkStatus();
}

std::string ClusterRuns::Locate(const erasure::RunFile& file) const {
  return "table " + file.log;
}

const Records& ClusterRuns::Open(const std::string& log) {
  return logs_.try_emplace(log, cluster_, log, options_).first->second;
}

absl::StatusOr<erasure::Run> ClusterRuns::ReadWhole(
    const erasure::RunFile& file) {
  erasure::Run run;
  PARAMO_ASSIGN_OR_RETURN(run.header, ReadHeader(file));
  run.entries.reserve(run.header.keys);
  const auto add = [&](std::span<const erasure::Entry> entries) {
    run.entries.append_range(entries);
    return absl::OkStatus();
  };
  PARAMO_RETURN_IF_ERROR(ReadEntries(file, run.header, add).status());
  return run;
}

absl::Status ClusterRuns::TryAppend(erasure::Run run,
                                    const AppendOptions& options,
                                    v1::ErasureLog& log) {
  const Records& records = Open(log.name());
  const std::string once = "once/" + options.once;
  auto found = records.Get({kHeadRecord, once});
  PARAMO_RETURN_IF_ERROR(ToAbsl(found.status()));
  const Record head = (*found)[kHeadRecord];
  PARAMO_ASSIGN_OR_RETURN(auto runs, ParseHead(log.name(), head.value));
  AdvanceLog(runs, log);
  if (found->contains(once)) return absl::OkStatus();
  run.header.erasures.front().previous = log.newest();
  const uint64_t count = log.count() + run.header.erasures.size();

  // Only a merge of all runs tells the number of distinct keys.
  const bool may_overflow = log.keys() + run.header.keys > options.keys_max;
  const auto is_merged = [&](const ListedRun& last) {
    return may_overflow ||
           (!options.postpones_merge &&
            last.keys <= std::max(2 * run.header.keys, kAlwaysMergedKeys));
  };
  RecordChanges changes;
  for (; !runs.empty() && is_merged(runs.back()); runs.pop_back()) {
    const ListedRun& last = runs.back();
    PARAMO_ASSIGN_OR_RETURN(const erasure::Run older,
                            ReadWhole({log.name(), last.name, last.bytes}));
    run = erasure::MergeRuns(older, run);
    for (uint64_t at = 0; at < last.bytes; at += kRunPieceBytes) {
      changes[PieceRecord(last.name, at)] = std::nullopt;
    }
  }
  const uint64_t keys = SumKeys(runs) + run.header.keys;
  if (keys > std::max(options.keys_max, log.keys())) {
    return LogIsFull(log.name(), keys, options.keys_max);
  }

  const std::string bytes = erasure::EncodeRun(run);
  runs.push_back({run.header.name(), bytes.size(), run.header.keys, count});
  for (uint64_t at = 0; at < bytes.size(); at += kRunPieceBytes) {
    changes[PieceRecord(run.header.name(), at)] =
        std::string_view(bytes).substr(at, kRunPieceBytes);
  }
  changes[kHeadRecord] =
      std::string_view(reinterpret_cast<const char*>(runs.data()),
                       runs.size() * sizeof(ListedRun));
  if (!options.once.empty()) changes[once] = "";
  const auto committed = records.Commit(changes, {{kHeadRecord, head.version}});
  PARAMO_RETURN_IF_ERROR(ToAbsl(committed.status()));
  if (!committed->has_value())
    return absl::NotFoundError("the log has changed");
  AdvanceLog(runs, log);
  return absl::OkStatus();
}

}  // namespace paramo::client
