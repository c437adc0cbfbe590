// A client process: pushes until told to stop, and keeps the ledger.
//
// It keeps kInFlight pushes under way, each to four rows (oracle.h), some with
// a deadline so short that faults leave their outcome unknown. When its session
// is over, which a server that lost its memory says, it connects anew and goes
// on: what a training job would do. Some pushes also return rows, as a training
// step does; a wrong row ends the process.
#pragma once

#include <chrono>
#include <cstdint>
#include <string>

#include "absl/status/status.h"
#include "paramo/cluster.h"
#include "tests/chaos/ledger.h"
#include "tests/chaos/pacing.h"
#include "tests/chaos/scalar_rule.h"

namespace paramo::chaos {

// The three tables.
inline constexpr const char* kOwnTable = "chaos-own";
inline constexpr const char* kCounterTable = "chaos-counter";
inline constexpr const char* kPairTable = "chaos-pairs";

// Counts the large pushes of each client, in rows of its own.
inline constexpr const char* kWideTable = "chaos-wide";

// A tensor of zeros that is never pushed, with blocks on most shards.
inline constexpr const char* kConstantTensor = "chaos-constant";
inline constexpr uint64_t kConstantFloats = 64;

// The shortest deadline of a push.
inline constexpr std::chrono::milliseconds kImpatience(300);
// The deadline of all other requests.
inline constexpr std::chrono::milliseconds kPatience(20'000);

struct LoadOptions {
  uint32_t client = 1;  // 1, 2, ...
  std::string addresses;
  std::string ledger;
  std::string rule = "sgd";  // of the tables
  uint64_t seed = 1;
  Pacing pacing;
  int parent_fd = -1;
};

Outcome OutcomeOf(const Status& status);

// Errors after which no push of the session can succeed.
bool EndsSession(const Status& status);

// What a table of the run is made from.
TableSpec ChaosTable(const std::string& name, const std::string& durability,
                     const ScalarRule& rule);

// The client process. Returns after SIGTERM, when every push has ended; or
// with why it cannot work at all.
absl::Status RunLoad(const LoadOptions& options);

}  // namespace paramo::chaos
