#include "common/snapshot/erasures/run_source.h"

#include <algorithm>
#include <functional>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_split.h"
#include "common/base/status.h"

namespace paramo::erasure {
namespace {

constexpr char kErasedFolder[] = "erased";

std::string KeyOfRun(const RunFile& file) {
  return absl::StrCat(kErasedFolder, "/", file.log, "/", file.name.ToString());
}

}  // namespace

absl::StatusOr<RunHeader> RunSource::ReadHeader(const RunFile& file) {
  auto header =
      ReadRunHeader(std::bind_front(&RunSource::Read, this, file), file.bytes);
  if (header.ok() && header->name() != file.name) {
    header = absl::DataLossError("the file has another run than its name says");
  }
  PARAMO_RETURN_IF_ERROR(Annotate(header.status(), Locate(file)));
  return header;
}

absl::StatusOr<uint32_t> RunSource::ReadEntries(
    const RunFile& file, const RunHeader& header,
    absl::FunctionRef<absl::Status(std::span<const Entry>)> visit) {
  auto sum = ReadRunEntries(std::bind_front(&RunSource::Read, this, file),
                            header, visit);
  PARAMO_RETURN_IF_ERROR(Annotate(sum.status(), Locate(file)));
  return sum;
}

absl::Status StoreRuns::Refresh() {
  PARAMO_ASSIGN_OR_RETURN(const auto blobs, store_.List(kErasedFolder));
  files_.clear();
  accepts_gaps_ =
      std::ranges::contains(blobs, kAcceptedGapsKey, &BlobInfo::key);
  for (const BlobInfo& blob : blobs) {
    const std::vector<std::string> path = absl::StrSplit(blob.key, '/');
    if (path.size() != 3) continue;
    if (const auto name = RunName::Parse(path[2])) {
      files_[path[1]].push_back({path[1], *name, blob.bytes});
    }
  }
  return absl::OkStatus();
}

absl::StatusOr<std::vector<RunFile>> StoreRuns::List(const std::string& log) {
  const auto found = files_.find(log);
  return found == files_.end() ? std::vector<RunFile>() : found->second;
}

absl::Status StoreRuns::CopyFrom(RunSource& source, const std::string& log) {
  absl::Status status;
  for (int listing = 0; listing < kRunListingsMax; ++listing) {
    PARAMO_RETURN_IF_ERROR(source.Refresh());
    PARAMO_RETURN_IF_ERROR(Refresh());
    status = CopyMissing(source, log);
    if (!absl::IsNotFound(status)) return status;
  }
  return absl::UnavailableError(status.message());
}

absl::Status StoreRuns::Read(const RunFile& file, uint64_t offset,
                             std::span<char> out) {
  return store_.Read(KeyOfRun(file), offset, {out.data(), out.size()});
}

std::string StoreRuns::Locate(const RunFile& file) const {
  return store_.UrlOf(KeyOfRun(file));
}

absl::Status StoreRuns::CopyMissing(RunSource& source, const std::string& log) {
  PARAMO_ASSIGN_OR_RETURN(const auto present, List(log));
  PARAMO_ASSIGN_OR_RETURN(auto missing, source.List(log));
  std::erase_if(missing, [&](const RunFile& file) {
    return std::ranges::contains(present, file);
  });
  if (missing.empty()) return absl::OkStatus();
  for (const RunFile& file : missing) {
    // A file of that name with another size is damaged.
    if (std::ranges::contains(present, file.name, &RunFile::name)) {
      PARAMO_RETURN_IF_ERROR(source.ReadHeader(file).status());
      PARAMO_RETURN_IF_ERROR(store_.Delete(KeyOfRun(file)));
    }
    const absl::Status copied =
        RetryBlobConflicts([&] { return CopyRun(source, file); });
    if (!absl::IsAlreadyExists(copied)) PARAMO_RETURN_IF_ERROR(copied);
  }
  return DeleteReplaced(log);
}

absl::Status StoreRuns::CopyRun(RunSource& source, const RunFile& file) {
  PARAMO_ASSIGN_OR_RETURN(const RunHeader header, source.ReadHeader(file));
  PARAMO_ASSIGN_OR_RETURN(const auto writer, store_.Create(KeyOfRun(file)));
  PARAMO_RETURN_IF_ERROR(writer->Append(EncodeRunHeader(header)));
  const auto append = [&](std::span<const Entry> entries) {
    return writer->Append(
        {reinterpret_cast<const char*>(entries.data()), entries.size_bytes()});
  };
  PARAMO_ASSIGN_OR_RETURN(const uint32_t sum,
                          source.ReadEntries(file, header, append));
  PARAMO_RETURN_IF_ERROR(
      writer->Append({reinterpret_cast<const char*>(&sum), sizeof sum}));
  return writer->Commit();
}

// A run is replaced if another one has all of its erasures.
absl::Status StoreRuns::DeleteReplaced(const std::string& log) {
  PARAMO_RETURN_IF_ERROR(Refresh());
  PARAMO_ASSIGN_OR_RETURN(const auto files, List(log));
  std::vector<std::pair<RunFile, std::set<uint64_t>>> runs;
  for (const RunFile& file : files) {
    const auto header = ReadHeader(file);
    if (!header.ok()) continue;  // it stays, or another process has deleted it
    auto& ids = runs.emplace_back(file, std::set<uint64_t>()).second;
    for (const Erasure& erasure : header->erasures) ids.insert(erasure.id);
  }
  for (const auto& [file, ids] : runs) {
    const auto replaces = [&](const auto& other) {
      return other.second.size() > ids.size() &&
             std::ranges::includes(other.second, ids);
    };
    if (std::ranges::none_of(runs, replaces)) continue;
    PARAMO_RETURN_IF_ERROR(store_.Delete(KeyOfRun(file)));
  }
  return absl::OkStatus();
}

}  // namespace paramo::erasure
