// Named byte strings in a cluster, with atomic compare-and-set.
//
//   paramo::Records records(*cluster, "ads.notes");
//   auto found = records.Get({"step"});
//   records.Commit({{"step", "8"}}, {{"step", found->at("step").version}});
//
// A store is one ordinary table (docs/formats/records.md), so replication,
// roles, snapshots and restores cover it. Link paramo::client_records.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "paramo/spec.h"
#include "paramo/status.h"

namespace paramo {

namespace records {
class CommitLog;
class NamedTable;
struct Metadata;
}  // namespace records

inline namespace sdk {

class Cluster;

inline constexpr size_t kRecordNameBytesMax = 1024;
inline constexpr size_t kRecordsMax = 65536;  // in one store
inline constexpr uint64_t kRecordBytesMax = uint64_t{4} << 30;
inline constexpr uint64_t kMailboxSlots = uint64_t{1} << 43;
inline constexpr uint64_t kMailboxBytesMax = uint64_t{1} << 30;  // in one slot

// A version is a random number from 1 to 2^63 - 1 that identifies the commit
// that wrote the record. Versions have no order.
struct Record {
  std::string value;
  uint64_t version = 0;
};

struct RecordInfo {
  uint64_t version = 0;
  uint64_t size = 0;  // bytes
};

// New values by name; std::nullopt deletes the record.
using RecordChanges = std::map<std::string, std::optional<std::string_view>>;
// Versions by name; 0 stands for an absent record.
using RecordVersions = std::map<std::string, uint64_t>;

struct RecordOptions {
  // Polled during long calls. True ends the call with CANCELLED.
  std::function<bool()> cancelled = nullptr;
};

bool IsRecordStore(const TableSpec& spec);

// A missing table is an empty store, and only Commit creates it. The store is
// bound to the table's name, so it follows a drop or a restore. Calls belong to
// no job and never wait for a round.
//
// Errors of every call: FAILED_PRECONDITION  the table is not a record store
//                       DATA_LOSS            its rows were changed directly
//                       those of Table::Pull
// Valid as long as its Cluster. Threads: any.
class Records {
 public:
  Records(Cluster& cluster, std::string table, RecordOptions options = {});

  Result<bool> Exists() const;

  // Returns the records as of one commit, omitting absent ones.
  Result<std::map<std::string, Record>> Get(
      const std::vector<std::string>& names) const;

  // The same into memory that `allocate` returns. It is called again for a name
  // whose record changes during the call; the last buffer holds the value.
  using Allocate = std::function<char*(const std::string& name, size_t size)>;
  Result<std::map<std::string, RecordInfo>> GetInto(
      const std::vector<std::string>& names, const Allocate& allocate) const;

  // Returns the records whose names start with `prefix`, without their values.
  Result<std::map<std::string, RecordInfo>> List(
      std::string_view prefix = "") const;

  // Applies all changes at once if all records in `expect` have those versions.
  // Returns the version of the written records, or std::nullopt if an
  // expectation failed and nothing changed.
  //
  // Effects: synced to disk. After an error of the cluster, all changes or none
  //          are applied.
  // Errors:  INVALID_ARGUMENT    an empty name, or a name or value too long
  //          RESOURCE_EXHAUSTED  more than kRecordsMax records
  //          ABORTED             other commits came first in 1,000 attempts
  //          those of Cluster::CreateTable and Table::Assign
  // Cost:    the new values, plus 34 bytes and the name of every record.
  Result<std::optional<uint64_t>> Commit(
      const RecordChanges& changes, const RecordVersions& expect = {}) const;

 private:
  friend struct records::Metadata;

  std::shared_ptr<records::NamedTable> table_;  // both shared by copies
  std::shared_ptr<records::CommitLog> log_;
};

// Numbered slots for messages between processes that synchronize by other
// means. A slot has one writer at a time, and a write is not atomic. The table
// is handled as by Records, and a new one gets `durability`.
//
// Errors: INVALID_ARGUMENT for a slot or a message beyond the limits; otherwise
//         as Records.
// Valid as long as its Cluster. Threads: any.
class Mailbox {
 public:
  Mailbox(Cluster& cluster, std::string table, RecordOptions options = {},
          Durability durability = Durability::kLogged);

  Status Write(uint64_t slot, std::string_view message) const;
  // Omits slots that are empty or partly written.
  Result<std::map<uint64_t, std::string>> Read(
      const std::vector<uint64_t>& slots) const;
  Status Delete(uint64_t slot) const;

 private:
  std::shared_ptr<records::NamedTable> table_;  // shared by copies
};

}  // namespace sdk
}  // namespace paramo
