#include "server/service/startup/mark_copies.h"

#include <cerrno>
#include <cstdint>
#include <cstring>
#include <fstream>
#include <iterator>
#include <optional>
#include <tuple>

#include "common/base/status.h"
#include "common/hash/hash128.h"
#include "server/log/mark.h"
#include "server/store/disk/marks.h"

namespace paramo {
namespace {

constexpr char kLogCopyKey[] = "marks/log";
constexpr char kRowsCopyKey[] = "marks/rows";

// Both kinds end in the hash of their other bytes. Returns "" for a mark that
// is missing or damaged, or was being overwritten.
std::string ReadMarkBytes(const std::string& path) {
  std::ifstream file(path, std::ios::binary);
  std::string bytes(std::istreambuf_iterator<char>(file), {});
  // The exit stamp of the log's mark is not copied. The other mark is shorter.
  bytes = bytes.substr(0, LogMark::kStampOffset);
  uint64_t hash = 0;
  if (bytes.size() <= sizeof(hash)) return "";
  const size_t size = bytes.size() - sizeof(hash);
  std::memcpy(&hash, bytes.data() + size, sizeof(hash));
  return hash == HashBytes64(bytes.data(), size) ? bytes : "";
}

// The first fields of a mark; zeros if it is empty.
template <typename Fields>
Fields FieldsOf(const std::string& mark) {
  Fields fields{};
  mark.copy(reinterpret_cast<char*>(&fields), sizeof(fields));
  return fields;
}

absl::Status RestoreLogMark(const std::string& path, const std::string& copy) {
  const auto present = FieldsOf<LogExtent>(ReadMarkBytes(path));
  auto saved = FieldsOf<LogExtent>(copy);
  if (std::tie(present.newest, present.written) >=
      std::tie(saved.newest, saved.written)) {
    return absl::OkStatus();
  }
  saved.oldest = saved.newest + 1;  // segments may have been deleted since
  return LogMark().Open(path, saved);
}

absl::Status RestoreRowsMark(const std::string& path, const std::string& copy) {
  if (FieldsOf<uint64_t>(ReadMarkBytes(path)) >= FieldsOf<uint64_t>(copy)) {
    return absl::OkStatus();
  }
  std::ofstream file(path, std::ios::binary);
  if (file << copy << std::flush) return absl::OkStatus();
  return ErrnoStatus(errno, "writing " + path);
}

}  // namespace

absl::Status MarkCopies::Restore(const std::string& data_dir,
                                 const MetaStore& meta) {
  PARAMO_ASSIGN_OR_RETURN(const auto log, meta.Get(kLogCopyKey));
  PARAMO_ASSIGN_OR_RETURN(const auto rows, meta.Get(kRowsCopyKey));
  PARAMO_RETURN_IF_ERROR(
      RestoreLogMark(MarkPath(data_dir, "log"), log.value_or("")));
  return RestoreRowsMark(MarkPath(data_dir, "rows"), rows.value_or(""));
}

absl::Status MarkCopies::ForgetRows(MetaStore& meta) {
  return meta.Delete(kRowsCopyKey);
}

void MarkCopies::Save() {
  std::map<std::string, std::string> marks = {
      {kLogCopyKey, ReadMarkBytes(MarkPath(data_dir_, "log"))},
      {kRowsCopyKey, ReadMarkBytes(MarkPath(data_dir_, "rows"))}};
  std::erase_if(marks, [](const auto& mark) { return mark.second.empty(); });
  if (marks != saved_ && meta_.PutAll(marks).ok()) saved_ = std::move(marks);
}

}  // namespace paramo
