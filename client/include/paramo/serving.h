// Reads published versions of a model from serving replicas
// (docs/serve/serving.md). Link paramo::client_serving.
#pragma once

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paramo/records.h"
#include "paramo/status.h"
#include "paramo/topk.h"

namespace paramo {

namespace serving {
class ReplicaSet;
}

inline namespace sdk {

struct ReplicasOptions {
  std::string addresses = {};  // host:port,host:port; any of the replicas
  std::string model = {};      // if set, replicas of another model are refused
  // Absent means $PARAMO_TLS_DIR, and empty means no TLS.
  std::optional<std::string> tls_dir = {};
  std::chrono::milliseconds deadline{10'000};
};

struct ServingCallOptions {
  uint64_t version = 0;  // any published version; 0 = the current one
  std::chrono::milliseconds deadline{0};  // of the whole call; 0 = the client's
  // Polled while the call waits. True makes it fail with CANCELLED.
  std::function<bool()> cancelled = nullptr;
  // From Describe. If set, the same number in a replaced store is NOT_FOUND.
  uint64_t snapshot_id = 0;
};

struct ServedTable {
  uint32_t dim = 0;
  uint64_t rows = 0;
  // Only for a dense tensor. Row i holds its elements from i * dim on.
  std::vector<uint64_t> shape;
  uint64_t seed = 0;
};

struct ServedVersion {
  uint64_t version = 0;
  std::string model;
  std::string manifest;  // as ModelInfo::json
  std::map<std::string, ServedTable> tables;
  std::map<std::string, RecordInfo> records;  // without training state
  uint64_t snapshot_id = 0;
};

struct ServedKeys {
  std::string table = {};  // or the name of an entry of the manifest
  std::span<const uint64_t> keys = {};  // [n], in any order, with repeats
};

struct ServedRows {
  uint32_t dim = 0;
  std::vector<float> values;   // [n, dim]; initial values where not found
  std::vector<uint8_t> found;  // [n]: 1 if the key has a row
};

struct ServedLookup {
  uint64_t version = 0;
  std::vector<ServedRows> tables;  // in the order of the request
};

// It has the limits of Table::TopK.
struct ServedSearch {
  std::string table = {};
  std::span<const float> queries = {};  // [q, dim]
  uint32_t dim = 0;                     // if set, it must be the table's
  uint32_t k = 0;
  TopKOptions::Metric metric = TopKOptions::Metric::kDot;
  std::optional<std::span<const uint64_t>> allow = {};  // absent = all keys
  std::span<const uint64_t> exclude = {};
  bool approximate = false;  // needs `paramo serve --approximate`
  uint32_t effort = 0;       // 0 = 128; more gives a higher recall
  // As in TopKOptions.
  std::vector<std::vector<uint64_t>> exclude_each = {};
};

// See DescribeReplicaReply in serving.proto.
struct ServingStatus {
  std::string address;
  std::string model;  // empty if the replica did not answer
  std::string alias;
  uint32_t shard = 0;
  uint32_t shard_count = 0;
  uint64_t version = 0;
  uint64_t wanted_version = 0;
  std::vector<uint64_t> loaded;
  std::string problem;  // empty if it answered and is healthy
  uint64_t memory_bytes = 0;
  uint64_t disk_bytes = 0;
  uint64_t rows_read = 0;
  Code code = Code::kOk;  // of the request for this status
};

// Each call reads one version. Calls take turns among the replicas, and move on
// from one that fails or is slow. Copies share their connections.
//
// Errors:  INVALID_ARGUMENT   sizes, a NaN or an infinity, or a limit
//          NOT_FOUND          no such model, version, table or record
//          UNAVAILABLE        no replica could answer until the deadline
//          DEADLINE_EXCEEDED  no replica responded
//          RESOURCE_EXHAUSTED all replicas are overloaded; it fails at once
//          DATA_LOSS          the version is damaged
// Threads: any. A call blocks up to its deadline, and affects no other.
class Replicas {
 public:
  // Connects at the first call.
  static Result<Replicas> Open(ReplicasOptions options);

  // Also loads the version on every shard, and renews its grace period.
  Result<ServedVersion> Describe(const ServingCallOptions& options = {}) const;
  // Takes up to 4,096 tables, and any number of keys.
  Result<ServedLookup> Lookup(std::span<const ServedKeys> tables,
                              const ServingCallOptions& options = {}) const;
  Result<std::string> ReadRecord(const std::string& name,
                                 const ServingCallOptions& options = {}) const;
  Result<TopKRows> TopK(const ServedSearch& search,
                        const ServingCallOptions& options = {}) const;
  // Asks each address once.
  std::vector<ServingStatus> FetchStatus(
      const ServingCallOptions& options = {}) const;

 private:
  Replicas(ReplicasOptions options, std::shared_ptr<serving::ReplicaSet> set);

  ReplicasOptions options_;
  std::shared_ptr<serving::ReplicaSet> set_;  // shared by copies
};

}  // namespace sdk
}  // namespace paramo
