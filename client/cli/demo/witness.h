// Pushes ones while a job runs, and checks afterwards that every acknowledged
// push was applied exactly once. Each row counts the pushes applied to it.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "common/base/periodic_thread.h"
#include "paramo/cluster.h"
#include "paramo/table.h"

namespace paramo::cli {

struct Testimony {
  uint64_t acked = 0;          // pushes, each to the same rows on all servers
  uint64_t unknown = 0;        // got no response; may have been applied
  uint64_t acked_lost = 0;     // acknowledged pushes that some row lacks
  uint64_t applied_twice = 0;  // pushes that some row has too many of
};

// Threads: one caller, and one internal thread that pushes.
class Witness {
 public:
  // This is enough for every server to hold some rows.
  static constexpr size_t kRows = 256;

  // Creates the table `demo.witness`, and starts pushing.
  static absl::StatusOr<std::unique_ptr<Witness>> Start(
      const std::string& address, const std::string& tls_dir);

  // Stops pushing and reads every row. Errors: the pull's.
  absl::StatusOr<Testimony> Finish();

 private:
  Witness(std::unique_ptr<Cluster> cluster, Table table);
  absl::Duration Push();

  const std::unique_ptr<Cluster> cluster_;
  const Table table_;
  const std::vector<uint64_t> keys_;
  Testimony seen_;  // used by thread_ until it stops
  PeriodicThread thread_;
};

}  // namespace paramo::cli
