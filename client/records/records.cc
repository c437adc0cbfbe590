#include "paramo/records.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/records/commit_log.h"
#include "client/records/named_table.h"
#include "client/records/transaction.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/routing/record_table.h"

namespace paramo {
namespace records {
namespace {

using RecordInfos = std::map<std::string, RecordInfo>;

Status CheckChanges(const RecordChanges& changes) {
  for (const auto& [name, value] : changes) {
    if (name.empty() || name.size() > kRecordNameBytesMax) {
      return {Code::kInvalidArgument,
              absl::StrCat("a record name must have 1 to ", kRecordNameBytesMax,
                           " bytes, not ", name.size())};
    }
    if (value.has_value() && value->size() > kRecordBytesMax) {
      return {Code::kInvalidArgument,
              absl::StrCat("record ", name, " has ", value->size(),
                           " bytes; the limit is ", kRecordBytesMax)};
    }
  }
  return {};
}

// Makes `found` the records `names` of `directory`, reading only those that it
// lacks. Returns the name of a record whose chunks are gone, or "".
Result<std::string> ReadValues(const ByteRows& rows, const Directory& directory,
                               const std::vector<std::string>& names,
                               const Records::Allocate& allocate,
                               RecordInfos& found) {
  std::vector<Directory::const_iterator> entries;
  std::vector<BytesToRead> reads;
  for (const std::string& name : names) {
    const auto entry = directory.find(name);
    const auto have = found.find(name);
    if (have != found.end()) {
      if (entry != directory.end() &&
          entry->second.version == have->second.version) {
        continue;
      }
      found.erase(have);
    }
    if (entry == directory.end()) continue;
    const Extent& value = entry->second.value;
    entries.push_back(entry);
    reads.push_back({value.key, {allocate(name, value.size), value.size}});
  }
  PARAMO_RETURN_IF_ERROR(rows.Read(reads));
  std::string missing;
  for (size_t i = 0; i < reads.size(); ++i) {
    const auto& [name, entry] = *entries[i];
    const std::string_view bytes(reads[i].bytes.data(), entry.value.size);
    if (Checksum(bytes) == entry.value.checksum) {
      found[name] = {entry.version, entry.value.size};
    } else {
      missing = name;
    }
  }
  return missing;
}

Status ReadConsistently(const ByteRows& rows, CommitLog& log,
                        const std::vector<std::string>& names,
                        const Records::Allocate& allocate, RecordInfos& found) {
  PARAMO_ASSIGN_OR_RETURN(auto head, log.FetchHead(rows));
  for (;;) {
    PARAMO_ASSIGN_OR_RETURN(
        const std::string missing,
        ReadValues(rows, head->directory, names, allocate, found));
    if (missing.empty()) return {};
    // Chunks are deleted only after a commit has replaced their record.
    const RecordVersions before = {
        {missing, head->directory.at(missing).version}};
    PARAMO_ASSIGN_OR_RETURN(head, log.FetchHead(rows));
    if (Satisfies(head->directory, before)) {
      return rows.Damaged("record " + missing);
    }
  }
}

}  // namespace
}  // namespace records

inline namespace sdk {

bool IsRecordStore(const TableSpec& spec) {
  return paramo::IsRecordStore(spec.dim, spec.seed);
}

Records::Records(Cluster& cluster, std::string table, RecordOptions options)
    : table_(std::make_shared<records::NamedTable>(
          cluster, std::move(table), records::NamedTable::Kind::kRecordStore,
          Durability::kSynced, std::move(options.cancelled))),
      log_(std::make_shared<records::CommitLog>()) {}

Result<bool> Records::Exists() const {
  return table_->Use(records::NamedTable::IfMissing::kSkip,
                     [](const records::ByteRows& rows) {
                       const uint64_t key = 1;  // fails if it was dropped
                       return rows.ReadRows({&key, 1}).status();
                     });
}

Result<std::map<std::string, Record>> Records::Get(
    const std::vector<std::string>& names) const {
  std::map<std::string, std::string> values;
  const auto allocate = [&](const std::string& name, size_t size) {
    return values[name].assign(size, '\0').data();
  };
  PARAMO_ASSIGN_OR_RETURN(const auto infos, GetInto(names, allocate));
  std::map<std::string, Record> found;
  for (const auto& [name, info] : infos) {
    found[name] = {std::move(values[name]), info.version};
  }
  return found;
}

Result<std::map<std::string, RecordInfo>> Records::GetInto(
    const std::vector<std::string>& names, const Allocate& allocate) const {
  std::vector<std::string> distinct = names;
  std::ranges::sort(distinct);
  distinct.erase(std::unique(distinct.begin(), distinct.end()), distinct.end());
  records::RecordInfos found;
  const auto read = [&](const records::ByteRows& rows) {
    return records::ReadConsistently(rows, *log_, distinct, allocate, found);
  };
  PARAMO_ASSIGN_OR_RETURN(
      const bool exists,
      table_->Use(records::NamedTable::IfMissing::kSkip, read));
  if (!exists) found.clear();
  return found;
}

Result<std::map<std::string, RecordInfo>> Records::List(
    std::string_view prefix) const {
  records::RecordInfos found;
  const auto list = [&](const records::ByteRows& rows) -> Status {
    PARAMO_ASSIGN_OR_RETURN(const auto head, log_->FetchHead(rows));
    for (const auto& [name, entry] : head->directory) {
      if (name.starts_with(prefix)) {
        found[name] = {entry.version, entry.value.size};
      }
    }
    return {};
  };
  PARAMO_RETURN_IF_ERROR(
      table_->Use(records::NamedTable::IfMissing::kSkip, list).status());
  return found;
}

Result<std::optional<uint64_t>> Records::Commit(
    const RecordChanges& changes, const RecordVersions& expect) const {
  using IfMissing = records::NamedTable::IfMissing;
  PARAMO_RETURN_IF_ERROR(records::CheckChanges(changes));
  const uint64_t id = std::max<uint64_t>(MakeRandomId() >> 1, 1);
  // An empty store needs no table unless the commit adds a record to it.
  const bool fits_empty = records::Satisfies({}, expect);
  const bool writes = std::ranges::any_of(
      changes, [](const auto& change) { return change.second.has_value(); });
  bool committed = false;
  const auto commit = [&](const records::ByteRows& rows) -> Status {
    PARAMO_ASSIGN_OR_RETURN(
        committed, records::Transaction(rows, *log_, changes, id).Run(expect));
    return {};
  };
  PARAMO_ASSIGN_OR_RETURN(
      const bool exists,
      table_->Use(fits_empty && writes ? IfMissing::kCreate : IfMissing::kSkip,
                  commit));
  if (exists ? committed : fits_empty) return std::optional(id);
  return std::optional<uint64_t>();
}

}  // namespace sdk
}  // namespace paramo
