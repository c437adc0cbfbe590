// Erases keys for good, as when users ask to be forgotten. Link
// paramo::client_model. See docs/serve/erasing.md.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <vector>

#include "paramo/cluster.h"

namespace paramo {
inline namespace sdk {

struct EraseOptions {
  // The cluster no longer has the table, but snapshots or versions may.
  bool dropped = false;
  // Further stores, such as those with copies. This process writes to them, and
  // the cluster remembers them for later erasures.
  std::vector<std::string> stores = {};
  // Stores that get no more erasures. That includes the missing stores below
  // these URLs.
  std::vector<std::string> forget_stores = {};
  // For a cluster that has lost track of its stores: for all tables, it lacks
  // only `stores`.
  bool no_other_stores = false;
  std::chrono::milliseconds timeout{10'000};  // for a process to respond
  std::chrono::milliseconds wait{3'600'000};  // for the servers and the stores
  // Polled between the steps. True ends the call with CANCELLED.
  std::function<bool()> cancelled = {};
  // Gets a line every 10 s while a server or a store is slow.
  std::function<void(const std::string& line)> log = {};
};

struct ErasureResult {
  std::vector<std::string> tables;
  std::vector<std::string> former_tables;  // their names before a rename
  std::vector<std::string> stores;         // that have the record now
  uint64_t keys = 0;                       // distinct ones
  uint64_t found = 0;                      // of `keys`, those that had a row
  bool is_repeat = false;        // none had a row, and all were erased before
  uint32_t retired_servers = 0;  // that are down for good, and were not purged
  // Each names a place that may still hold the keys, and what to do.
  std::vector<std::string> warnings;
};

// Deletes the rows, and removes them and all rows that were deleted earlier
// from the servers' files. No later restore, copy or serving process returns
// them. The keys of a built-in model are erased from all of its tables.
//
// Shapes:  keys [n] u64, any order, with or without repeats.
// Effects: it is safe to interrupt or to repeat. It is complete only if it
//          succeeds.
// Errors:  NOT_FOUND           no such table; with `dropped`, no store has it
//          INVALID_ARGUMENT    a dense tensor, a model's name, a number that
//                              is no key of the built-in model, or a value
//                              that is missing or may have been rounded
//          RESOURCE_EXHAUSTED  the table's record is full; nothing was deleted
//          ABORTED             a server or a store has not finished, a store
//                              is missing, the cluster has lost track of its
//                              stores, or a key was written again
//          PERMISSION_DENIED   the certificate is not an admin's, or has a
//          prefix
// Threads: any. Blocks.
// Cost:    each server rewrites the table, so erase many keys together.
Result<ErasureResult> EraseKeys(Cluster& cluster, const std::string& table,
                                std::span<const uint64_t> keys,
                                const EraseOptions& options = {});

// As EraseKeys, for values of a categorical or multi-valued column of a
// built-in model, spelled as in its data.
Result<ErasureResult> EraseValues(Cluster& cluster, const std::string& model,
                                  const std::string& column,
                                  std::span<const std::string> values,
                                  const EraseOptions& options = {});

}  // namespace sdk
}  // namespace paramo
